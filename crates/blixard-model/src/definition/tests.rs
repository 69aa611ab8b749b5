mod keys;
mod rollout;
mod stored;

use crate::settings::Rollout;
use serde_json::{Value, json};

use super::*;

fn encoded(json: &Value) -> Result<(Definition, Rollout), SpecError> {
    Definition::parse(json).map(|definition| (definition.spec(), definition.rollout()))
}

fn written(keys: &Value) -> Value {
    let mut json = json!({
        "schema": 1, "resources": { "vcpus": 1, "memoryMib": 64 },
        "liveMigration": true, "identity": {}, "network": {}, "agent": { "transport": "serial" },
    });
    json.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
    json
}

fn parse(keys: &Value) -> Definition {
    Definition::parse(&written(keys)).unwrap()
}

fn share(tag: &str, source: &str) -> Value {
    json!({ "tag": tag, "source": source, "protocol": "9p", "state": true })
}

#[test]
fn committed_json_schema_matches_types() {
    let schema = serde_json::to_string_pretty(&Definition::json_schema()).unwrap() + "\n";
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/spec-v1.schema.json");
    if std::env::var_os("BLIXARD_UPDATE_SCHEMA").is_some() {
        std::fs::write(path, &schema).unwrap();
    }
    let committed = std::fs::read_to_string(path).unwrap_or_default();
    assert!(committed == schema, "run BLIXARD_UPDATE_SCHEMA=1 cargo test -p blixard-model and review {path}");
}

#[test]
fn users_label_switches_nothing_on() {
    let plain = parse(&json!({})).spec();
    for (name, value) in [
        ("switch", "true"),
        ("switch", "false"),
        ("ipv6", "true"),
        ("ipv6", "false"),
        ("lan.home", "auto"),
        ("no-qmp", "false"),
        ("cpu", "host"),
        ("cpu", "false"),
        ("cpu", ""),
        ("declared-in", ""),
        ("boot.kernel", "0123456789abcdef"),
        ("boot.restarts", "3"),
        ("boot-key", "key"),
        ("switch-proven", "true"),
    ] {
        let definition = parse(&json!({ "labels": { format!("blixard/{name}"): value } }));
        assert_eq!(definition.spec(), plain, "{name}");
        assert_eq!(definition.ignored[0].key, format!("labels.\"blixard/{name}\""));
    }
}

#[test]
fn labels_of_released_modules_become_facts() {
    let keys = json!({ "update": { "strategy": "switch" }, "labels": {
        "blixard/no-qmp": "true", "blixard/cpu": "Skylake-Server-v4", "blixard/declared-in": "alpha",
        "blixard/boot.kernel": "0123456789abcdef", "blixard/team": "shop",
        "blixard/overlays": "true", "blixard/growing-volume": "state", "blixard/disposable": "/a:/b",
    } });
    let definition = parse(&keys);
    let expected = RunnerFacts {
        portable_cpu: Some("Skylake-Server-v4".to_owned()),
        lacks_qmp: true,
        declared_in: Some("alpha".to_owned()),
        opens_overlays: true,
        growing_volume: "state".parse().ok(),
        disposable: vec!["/a".to_owned(), "/b".to_owned()],
        boot_parts: [("kernel".to_owned(), "0123456789abcdef".to_owned())].into(),
    };
    assert_eq!(definition.runner, expected);
    assert_eq!(json!(definition.labels), json!({ "blixard/team": "shop" }));
    let mut stored = keys["labels"].clone();
    stored["blixard/switch"] = json!("true");
    assert_eq!(json!(definition.spec().to_legacy())["labels"], stored);
}

#[test]
fn only_images_have_a_size() {
    let definition = parse(&json!({
        "volumes": [{ "name": "a", "image": "a.img", "sizeMib": 1 }, { "name": "b", "image": "/b.img", "sizeMib": 2 }],
        "shares": [share("c", "c"), share("d", "/d")],
    }));
    let found: Vec<_> = definition.storage().map(|volume| (volume.backing, volume.size_mib)).collect();
    assert_eq!(
        found,
        [
            (Backing::Image("a.img"), Some(1)),
            (Backing::HostImage("/b.img"), Some(2)),
            (Backing::Directory("c"), None),
            (Backing::HostDirectory("/d"), None)
        ]
    );
}

#[test]
fn unusual_shares_keep_their_released_bytes() {
    let spelled_out = json!([{ "name": "other", "image": "a/", "sizeMib": 7 }]);
    for (keys, volumes) in [
        (
            json!({ "shares": [share("_My.db", "a"), share("b", "/b"), share("again", "a")] }),
            [("my-db", "a/", 1), ("b", "/b/", 1)],
        ),
        (
            json!({ "shares": [share("b", "b"), share("a", "a")], "volumes": spelled_out }),
            [("other", "a/", 7), ("b", "b/", 1)],
        ),
    ] {
        let spec = parse(&keys).spec();
        let stored = json!(spec.to_legacy());
        let volumes = volumes.map(
            |(name, image, size)| json!({ "name": name, "image": image, "sizeMib": size, "kind": "local" }),
        );
        assert_eq!(stored["volumes"], json!(volumes));
        assert_eq!(crate::legacy::read(&stored).unwrap(), spec);
    }
}

#[test]
fn error_about_a_state_share_names_the_share() {
    let volumes = json!([{ "name": "state", "image": "disks/state.img", "sizeMib": 8 }]);
    for (share, key) in [
        (share("state", "a"), "shares[0].tag"),
        (share("_", "a"), "shares[0].tag"),
        (share("a", "disks"), "shares[0].source"),
        (
            json!({ "tag": "a", "source": "a", "protocol": "9p", "renamedFrom": "B c" }),
            "shares[0].renamedFrom",
        ),
        (
            json!({ "tag": "a", "source": "a", "protocol": "9p", "renamedFrom": "state" }),
            "shares[0].renamedFrom",
        ),
        (json!({ "tag": "a", "source": "a", "protocol": "9p", "disposable": true }), "shares[0].disposable"),
    ] {
        let json = written(&json!({ "volumes": volumes, "shares": [share] }));
        assert_eq!(Definition::parse(&json).unwrap_err().key, key);
    }
}

#[test]
fn rename_of_a_share_without_state_is_reported() {
    let shares = json!([{ "tag": "a", "source": "/a", "protocol": "9p", "renamedFrom": "b" }]);
    assert_eq!(parse(&json!({ "shares": shares })).ignored[0].key, "shares[0].renamedFrom");
}

#[test]
fn differences_of_stored_specs_name_written_keys() {
    let stored = |keys: Value| parse(&keys).spec();
    let after = stored(json!({
        "network": { "ipv6": true, "lans": { "home": {} } }, "update": { "strategy": "switch" },
        "shares": [share("a", "a")], "placement": { "onPartition": "stop" }, "labels": { "blixard/cpu": "EPYC" },
    }));
    let keys: Vec<_> = stored(json!({})).differences(&after).into_iter().map(|change| change.key).collect();
    assert_eq!(keys, ["network.ipv6", "network.lans", "shares[0]", "update.strategy", "runner.portableCpu"]);
}

#[test]
fn label_that_a_release_stored_is_a_difference() {
    let mut stored = json!(parse(&json!({})).spec().to_legacy());
    stored["labels"] = json!({ "blixard/ipv6": "yes", "blixard/boot.kernel": "1" });
    let released = crate::legacy::read(&stored).unwrap();
    assert_eq!(json!(released.to_legacy()), stored);
    let changes = released.differences(&parse(&json!({ "network": { "ipv6": true } })).spec());
    let keys: Vec<_> = changes.into_iter().map(|change| change.key).collect();
    assert_eq!(keys, ["labels.blixard/boot.kernel", "labels.blixard/ipv6"]);
}
