//! Walks the schema: a deployment stores every key. `keys.txt` has the examples.

use blixard_model::{Definition, StoredDefinition, legacy};
use serde_json::{Value, json};

use super::*;
use crate::cluster::state::version::StateMachineVersion;
use crate::deploy::tests::evaluated_vm;
use crate::deploy::{replicas, validate};
use crate::fixture::{Cluster, facts, session};
use crate::model::NodeFacts;

const ABBREVIATIONS: [(&str, &str); 5] = [
    ("$NETWORK", r#""identity": {}, "network": {}"#),
    ("$AGENT", r#""agent": {"transport": "serial"}"#),
    ("$DISK", r#""volumes": [{"name": "data", "image": "data.img", "sizeMib": 8}]"#),
    ("$SITE", r#""port": 80, "domains": ["a.test"]"#),
    ("$SHARE", r#""tag": "a", "source": "/srv", "protocol": "9p""#),
];

pub(crate) struct Example {
    since: u32,
    pub(crate) written: Value,
}

pub(crate) fn examples() -> Vec<Example> {
    let text = ABBREVIATIONS
        .iter()
        .fold(include_str!("keys.txt").replace("\n ", ""), |text, (name, keys)| text.replace(name, keys));
    let example = |line: &str| {
        let columns: Vec<_> = line.splitn(2, '|').map(str::trim).collect();
        let json =
            format!(r#"{{"schema": 1, "resources": {{"vcpus": 1, "memoryMib": 64}}, {}}}"#, columns[1]);
        Example { since: columns[0].parse().unwrap(), written: serde_json::from_str(&json).unwrap() }
    };
    text.lines().filter(|line| !line.starts_with('#')).map(example).collect()
}

fn admitted(written: &Value) -> Vec<ValidatedVm> {
    validate::admit(vec![evaluated_vm("web", "web", written.clone())]).unwrap()
}

/// The definition that a builder's command stores.
fn deployed(written: &Value) -> Value {
    let vms = admitted(written);
    let rollout = replicas::rollout(&vms);
    let ValidatedVm { vm, spec, definition, .. } = &vms[0];
    let mut stored = rollout.settings_of(vm).definition(spec);
    stored.replicas = rollout.settings.get(vm).and_then(|settings| settings.replicas);
    // The deployment itself acts on these keys.
    stored.generated_secrets.clone_from(&definition.generated_secrets);
    stored.auto_backup = definition.auto_backup;
    if let Some((stored, written)) = stored.backup.as_mut().zip(definition.backup.as_ref()) {
        stored.omit_shares.clone_from(&written.omit_shares);
    }
    json!(stored)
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
fn every_key_is_stored() {
    for Example { written, .. } in examples() {
        let stored = deployed(&written);
        assert!(contains(&stored, &written), "{written}: {stored}");
    }
}

#[test]
fn every_key_survives_both_stored_forms() {
    for Example { written, .. } in examples() {
        let spec = Definition::parse(&written).unwrap().spec();
        assert_eq!(legacy::read(&json!(spec.to_legacy())).unwrap(), spec);
        let stored: StoredDefinition = serde_json::from_value(json!(StoredDefinition::from(&spec))).unwrap();
        assert_eq!(Definition::from(stored), spec);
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
        let children: Vec<_> = items.chain(entries).collect();
        found.extend(lacking(root, child, &format!("{path}.*"), &children, None));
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

/// Release 0.4.0 computed this hash of each pair of examples. Equal specs have equal digests, so an upgrade restarts no guest.
#[test]
fn parser_and_codec_give_the_released_results() {
    let mut released = examples();
    released.retain(|example| example.since <= 12);
    let mut results = Vec::new();
    for (index, first) in released.iter().enumerate() {
        for second in &released[index..] {
            let mut written = first.written.clone();
            written.as_object_mut().unwrap().extend(second.written.as_object().unwrap().clone());
            results.push(match Definition::parse(&written) {
                Ok(definition) => {
                    json!([definition.spec().to_legacy(), definition.rollout(), definition.data_settings()])
                }
                Err(error) => json!(error.key),
            });
        }
    }
    let hash = blixard_model::Sha256Hash::of(json!(results).to_string().as_bytes());
    insta::assert_snapshot!(hash, @"sha256-KlFvWHyblS5fhGOp8k3nNwX+E/zVot6rbbIkhkm81qo=");
}

#[test]
fn deployment_waits_for_an_unsupported_host() {
    let mut cluster = Cluster::with_hosts(&[(1, 1024), (2, 1024)]);
    check(&cluster.state).unwrap();
    cluster.ok(session(2, 2, NodeFacts { machine_version: StateMachineVersion::V11, ..facts(1024) }));
    assert!(check(&cluster.state).unwrap_err().hint().starts_with("Blixard is too old on n2:"));
}

#[test]
fn held_cluster_refuses_a_key_that_the_last_release_cannot_read() {
    let vms = admitted(&json!({
        "schema": 1, "resources": { "vcpus": 1, "memoryMib": 64 }, "network": { "mode": "none", "egress": "none" },
        "interfaces": [{ "kind": "user", "id": "usernet", "mac": "02:00:00:00:00:01" }],
    }));
    let refusal = check_keys(&Cluster::at_version(StateMachineVersion::V12).state, &vms).unwrap_err();
    assert!(refusal.to_string().contains("`network.egress`"), "{refusal}");
    check_keys(&Cluster::at_version(StateMachineVersion::V13).state, &vms).unwrap();
}
