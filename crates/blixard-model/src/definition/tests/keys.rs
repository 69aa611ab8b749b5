//! Invalid routes, backups and renames are refused by their key.

use serde_json::{Value, json};

use super::{Definition, encoded};

fn site(keys: &str) -> serde_json::Value {
    let keys = keys.replace("SSO", r#""vm": "sso", "path": "/check?group=a""#);
    let port: serde_json::Value =
        serde_json::from_str(&format!(r#"{{"port": 80, "domains": ["a.test"], {keys}}}"#)).unwrap();
    let api = json!({ "port": 81, "domains": ["a.test"], "paths": ["/api/"] });
    json!({ "schema": 1, "resources": { "vcpus": 1, "memoryMib": 64 }, "identity": {}, "network": {}, "ports": { "api": api, "web": port } })
}

#[test]
fn unsafe_or_ambiguous_settings_are_refused() {
    for (keys, key) in [
        (r#""paths": ["/api"]"#, "web.domains"),
        (r#""paths": ["/a/*"]"#, "web.paths[0]"),
        (r#""paths": ["/a/../b"]"#, "web.paths[0]"),
        (r#""paths": ["/a\n  bind :22"]"#, "web.paths[0]"),
        (r#""redirectFrom": ["A.test"]"#, "web.redirectFrom"),
        (r#""responseHeaders": {"a": "b\r\nc: d"}"#, "web.responseHeaders.a"),
        (r#""auth": {SSO, "headers": ["Content-Length"]}"#, "web.auth.headers[0]"),
        (r#""auth": {SSO, "except": ["/"]}"#, "web.auth.except"),
        (r#""auth": {SSO}, "publish": 8080"#, "web.publish"),
        (r#""auth": {SSO}, "port": 81"#, "api.port"),
        (r#""paths": ["/admin"], "allowClients": ["10.0.0.0/8"], "port": 81"#, "api.port"),
    ] {
        assert_eq!(encoded(&site(keys)).unwrap_err().key, format!("ports.{key}"), "{keys}");
    }
}

fn with_volume(keys: &Value) -> Value {
    let mut json = json!({
        "schema": 1,
        "resources": { "vcpus": 1, "memoryMib": 64 },
        "volumes": [{ "name": "data", "image": "data.img", "sizeMib": 8 }],
    });
    json.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
    json
}

#[test]
fn backups_stay_out_of_the_spec() {
    let keys = json!({ "backup": { "to": "offsite" }, "update": { "rollbackData": true } });
    let (spec, rollout) = encoded(&with_volume(&keys)).unwrap();
    assert_eq!(spec, encoded(&with_volume(&json!({}))).unwrap().0);
    assert!(rollout.protection.rollback_data);
    assert_eq!(rollout.protection.backup.clone().unwrap().schedule.unwrap().cron, "0 3 * * *");
}

#[test]
fn unsuitable_backups_name_their_key() {
    let rollback = json!({ "rollbackData": true });
    for (keys, key) in [
        (json!({ "backup": { "to": "a" }, "volumes": [] }), "backup.to"),
        (json!({ "backup": { "to": "A b" } }), "backup.to"),
        (json!({ "backup": { "to": "a", "keep": { "daily": 10_001 } } }), "backup.keep.daily"),
        (json!({ "backup": { "to": "a", "schedule": { "cron": "\n" } } }), "backup.schedule.cron"),
        (json!({ "backup": { "to": "a" }, "hypervisor": "crosvm" }), "backup.schedule"),
        (json!({ "update": rollback, "replicas": 2 }), "update.rollbackData"),
        (json!({ "update": rollback, "kind": "task" }), "update.rollbackData"),
        (json!({ "update": rollback, "volumes": [] }), "update.rollbackData"),
    ] {
        assert_eq!(encoded(&with_volume(&keys)).unwrap_err().key, key, "{keys}");
    }
}

fn renamed() -> Value {
    json!({
        "schema": 1, "resources": { "vcpus": 1, "memoryMib": 64 }, "renamedFrom": "db",
        "backup": { "to": "main", "startEmpty": true, "verify": { "cron": "0 5 * * 0" } },
        "shares": [{ "tag": "cache", "source": "/srv/cache", "protocol": "9p", "disposable": true }],
        "volumes": [
            { "name": "state", "image": "state.img", "sizeMib": 8, "renamedFrom": "data", "mountPoint": "/var" },
            { "name": "log", "image": "log.img", "sizeMib": 8, "renamedFrom": null, "kind": "local" },
        ],
    })
}

#[test]
fn impossible_renames_name_their_key() {
    for (pointer, value, key) in [
        ("/renamedFrom", json!("shop/db"), "renamedFrom"),
        ("/renamedFrom", json!(["db"]), "renamedFrom"),
        ("/renamedFrom", json!(""), "renamedFrom"),
        ("/volumes/0/renamedFrom", json!("log"), "volumes[0].renamedFrom"),
        ("/volumes/1/renamedFrom", json!("data"), "volumes[1].renamedFrom"),
    ] {
        let mut json = renamed();
        *json.pointer_mut(pointer).unwrap() = value;
        assert_eq!(encoded(&json).unwrap_err().key, key);
    }
}

#[test]
fn every_duration_and_size_key_allows_a_string() {
    let root = Definition::json_schema();
    let objects = root["$defs"].as_object().unwrap().values().chain([&root]);
    let properties = objects.filter_map(|object| object["properties"].as_object()).flatten();
    let quantities = properties.filter(|(key, _)| key.ends_with("Ms") || key.ends_with("Mib"));
    // An optional key is a choice between the quantity and null.
    let quantities = quantities.map(|(key, schema)| {
        (key, if schema["anyOf"][1]["type"] == "null" { &schema["anyOf"][0] } else { schema })
    });
    let types: Vec<_> = quantities.map(|(key, schema)| (key, &schema["anyOf"][1]["type"])).collect();
    assert!(types.len() >= 8 && types.iter().all(|(_, kind)| *kind == "string"), "{types:?}");
}
