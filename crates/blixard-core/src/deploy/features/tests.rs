//! Walks the schema: at each released version, a deployment stores every key or names it. `keys.txt` has the examples.

use blixard_model::{Definition, codec};
use blixard_types::spec::{DataSettings, OnFailure, Rollout};
use serde_json::{Value, json};

use super::*;
use crate::deploy::partition::keep_former_default;
use crate::deploy::{replicas, validate};
use crate::fixture::{Cluster, SYSTEM, deploy, facts, session, store_path};
use crate::model::NodeFacts;
use crate::model::command::{Command, Deploy};
use crate::model::version::{SUPPORTED_VERSIONS, StateMachineVersion};
use crate::ports::nix::{EvaluatedVm, FlakeOutput};

const ABBREVIATIONS: [(&str, &str); 5] = [
    ("$NETWORK", r#""identity": {}, "network": {}"#),
    ("$AGENT", r#""agent": {"transport": "serial"}"#),
    ("$DISK", r#""volumes": [{"name": "data", "image": "data.img", "sizeMib": 8}]"#),
    ("$SITE", r#""port": 80, "domains": ["a.test"]"#),
    ("$SHARE", r#""tag": "a", "source": "/srv", "protocol": "9p""#),
];

pub(crate) struct Example {
    since: u32,
    name: String,
    pub(crate) written: Value,
}

pub(crate) fn examples() -> Vec<Example> {
    let text = ABBREVIATIONS
        .iter()
        .fold(include_str!("keys.txt").replace("\n ", ""), |text, (name, keys)| text.replace(name, keys));
    let example = |line: &str| {
        let columns: Vec<_> = line.splitn(3, '|').map(str::trim).collect();
        let json =
            format!(r#"{{"schema": 1, "resources": {{"vcpus": 1, "memoryMib": 64}}, {}}}"#, columns[2]);
        Example {
            since: columns[0].parse().unwrap(),
            name: columns[1].to_owned(),
            written: serde_json::from_str(&json).unwrap(),
        }
    };
    text.lines().filter(|line| !line.starts_with('#')).map(example).collect()
}

fn at(version: u32) -> ClusterState {
    ClusterState { machine_version: StateMachineVersion(version), ..ClusterState::default() }
}

/// The definition that a builder's command stores, and the messages about its omissions.
fn deployed(state: &ClusterState, written: &Value) -> Result<(Value, BTreeSet<String>), NeedsUpgrade> {
    let evaluated = EvaluatedVm {
        output: FlakeOutput::Microvms,
        attribute: "web".to_owned(),
        drv: store_path("web.drv"),
        out: store_path("web"),
        system: SYSTEM.to_owned(),
        spec: written.clone(),
    };
    let mut vms = validate::admit(vec![evaluated]).unwrap();
    let rollout = replicas::rollout(state, &vms);
    check(state, &vms, None, &rollout)?;
    omit_live_migration(state, &mut vms);
    keep_former_default(state, &mut vms);

    let ValidatedVm { vm, spec, .. } = &vms[0];
    let mut stored = rollout.settings_of(vm).definition(spec);
    stored.replicas = rollout.settings.get(vm).and_then(|settings| settings.replicas);
    // The deployment itself acts on this key.
    stored.generated_secrets.clone_from(&vms[0].definition.generated_secrets);
    let Command::Deploy(empty) = deploy(Vec::new()) else { panic!() };
    let mut needed = Feature::of_spec(spec).chain(Command::Deploy(Deploy { rollout, ..empty }).feature());
    assert!(needed.all(|feature| state.has(feature)), "older servers cannot read {written}");
    Ok((json!(stored), omissions(state, &vms)))
}

fn contains(stored: &Value, written: &Value) -> bool {
    match written {
        Value::Object(keys) => {
            stored.is_object()
                && keys.iter().all(|(key, value)| {
                    // The port of a check is short for an address without a host.
                    contains(&stored[key], value) || key == "port" && stored["address"] == format!(":{value}")
                })
        }
        Value::Array(items) => items.iter().enumerate().all(|(index, item)| contains(&stored[index], item)),
        _ => stored == written,
    }
}

#[test]
fn every_key_is_stored_or_named_at_each_version() {
    for Example { since, name, written } in examples() {
        for version in [1].into_iter().chain(9..=SUPPORTED_VERSIONS.newest.0) {
            let outcome = deployed(&at(version), &written);
            let is_right = match &outcome {
                Ok((stored, _)) if version >= since => contains(stored, &written),
                Ok((_, messages)) => messages.iter().any(|message| message.contains(&name)),
                Err(refusal) => version < since && refusal.to_string().contains(&name),
            };
            assert!(is_right, "version {version}: {written}: {outcome:?}");
        }
    }
}

/// Lists each key and choice below `node` for which `values` have only the default.
fn lacking(
    root: &Value,
    node: &Value,
    path: &str,
    values: &[&Value],
    default: Option<&Value>,
) -> Vec<String> {
    let mut found = Vec::new();
    let target = node["$ref"].as_str().map(|target| root.pointer(&target[1..]).unwrap());
    for choice in ["anyOf", "oneOf"].iter().filter_map(|key| node[key].as_array()).flatten().chain(target) {
        found.extend(lacking(root, choice, path, values, default));
    }
    if let Some(choice) = node.get("const")
        && Some(choice) != default
        && !values.contains(&choice)
    {
        found.push(format!("{path} = {choice}"));
    }
    for (key, child) in node["properties"].as_object().into_iter().flatten() {
        let path = format!("{path}.{key}");
        let set: Vec<_> = values.iter().filter_map(|value| value.get(key)).collect();
        found.extend(lacking(root, child, &path, &set, child.get("default")));
        if set.iter().all(|value| Some(*value) == child.get("default")) {
            found.push(path);
        }
    }
    if let Some(child) = node.get("items").or(node.get("additionalProperties")) {
        let items = values.iter().filter_map(|value| value.as_array()).flatten();
        let entries = values.iter().filter_map(|value| value.as_object()).flat_map(serde_json::Map::values);
        found.extend(lacking(
            root,
            child,
            &format!("{path}.*"),
            &items.chain(entries).collect::<Vec<_>>(),
            None,
        ));
    }
    found
}

#[test]
fn every_key_of_the_schema_has_an_example() {
    let examples = examples();
    let written: Vec<_> = examples.iter().map(|example| &example.written).collect();
    let mut schema = Definition::json_schema();
    assert_eq!(lacking(&schema, &schema, "", &written, None), [""; 0], "add these to keys.txt");
    schema["$defs"]["Auth"]["properties"]["added"] = json!({});
    assert_eq!(lacking(&schema, &schema, "", &written, None), [".ports.*.auth.added"]);
}

/// The frozen parser is that of release 0.3.0. Equal specs have equal digests, so an upgrade restarts no guest.
#[test]
fn codec_agrees_with_the_released_parser() {
    let encode = |definition: &Definition| {
        (
            codec::encode_spec(definition),
            codec::encode_rollout(definition),
            codec::encode_data_settings(definition),
        )
    };
    let mut released = examples();
    released.retain(|example| example.since <= 11);
    for (index, first) in released.iter().enumerate() {
        for second in &released[index..] {
            let mut written = first.written.clone();
            written.as_object_mut().unwrap().extend(second.written.as_object().unwrap().clone());
            let expected = Rollout::parse_with_spec(&written).ok().and_then(|(spec, rollout)| {
                let settings = DataSettings::parse(&written, &spec).ok()?;
                Some((spec, rollout, settings))
            });
            assert_eq!(Definition::parse(&written).ok().as_ref().map(encode), expected, "{written}");
            let Some((spec, rollout, settings)) = expected else { continue };
            let cached = codec::encode_written(&codec::decode(&spec, &rollout, &settings));
            assert_eq!(encode(&Definition::parse(&cached).unwrap()), (spec, rollout, settings), "{written}");
        }
    }
}

#[test]
fn flake_name_needs_version_6() {
    let named = NamedFlake { name: "infra".parse().unwrap(), commit: None };
    let with_commit = DeployRollout { commit: Some("abc".to_owned()), ..DeployRollout::default() };
    check(&at(6), &[], Some(&named), &with_commit).unwrap();
    assert!(
        check(&at(5), &[], Some(&named), &with_commit).unwrap_err().to_string().contains("`blixard.name`")
    );
}

#[test]
fn reverting_all_needs_version_9() {
    let revert = DeployRollout { on_failure: OnFailure::RevertAll, ..DeployRollout::default() };
    check(&at(9), &[], None, &revert).unwrap();
    assert!(check(&at(8), &[], None, &revert).unwrap_err().to_string().contains("onFailure`"));
}

#[test]
fn options_of_checks_wait_for_every_host() {
    let example = examples().into_iter().find(|example| example.name == "`status`").unwrap();
    let mut cluster = Cluster::with_hosts(&[(1, 1024), (2, 1024)]);
    deployed(&cluster.state, &example.written).unwrap();
    cluster.ok(session(2, 2, NodeFacts { machine_version: StateMachineVersion(11), ..facts(1024) }));
    assert_eq!(deployed(&cluster.state, &example.written).unwrap_err().servers, ["n2".parse().unwrap()]);
}
