//! Parsing and validation of rollout settings.

use serde_json::{Value, json};

use super::encoded;
use crate::settings::{Promote, Rollout, UpdateStrategy};
use crate::{Definition, SpecError, VmId};

fn parse(keys: &Value) -> Result<(Definition, Rollout), SpecError> {
    let mut json = json!({ "schema": 1, "tenant": "shop", "resources": { "vcpus": 1, "memoryMib": 64 } });
    json.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
    encoded(&json)
}

fn refused(keys: &Value) -> String {
    parse(keys).unwrap_err().to_string()
}

fn every_setting() -> Value {
    let update = json!({
        "rollback": false,
        "maxParallel": 2,
        "canary": 1,
        "promote": "manual",
        "minHealthyMs": "30s",
        "after": ["migrate", "shop/db"],
    });
    json!({ "replicas": 3, "update": update })
}

#[test]
fn settings_are_parsed_with_units_and_tenant() {
    let after = ["shop/db", "shop/migrate"].map(|name| name.parse().unwrap()).to_vec();
    let (replicas, promote, min_healthy_ms) = (Some(3), Promote::Manual, Some(30_000));
    let expected = Rollout {
        replicas,
        max_parallel: 2,
        canary: 1,
        promote,
        min_healthy_ms,
        after,
        ..Rollout::default()
    };
    assert_eq!(parse(&every_setting()).unwrap().1, expected);
}

#[test]
fn settings_do_not_change_the_spec() {
    let (plain, rollout) = parse(&json!({ "update": { "rollback": false } })).unwrap();
    assert!(rollout.is_default() && !plain.update.rollback);
    assert_eq!(parse(&every_setting()).unwrap().0, plain);
}

#[test]
fn min_healthy_defaults_to_ten_seconds_with_replicas() {
    let min_healthy = |keys: Value| parse(&keys).unwrap().1.min_healthy();
    assert_eq!(min_healthy(json!({})), 0);
    assert_eq!(min_healthy(json!({ "replicas": 1 })), 10_000);
    assert_eq!(min_healthy(json!({ "replicas": 1, "update": { "minHealthyMs": 0 } })), 0);
}

#[test]
fn numbers_out_of_range_are_rejected() {
    let with = |update: Value| json!({ "replicas": 3, "update": update });
    for (keys, error) in [
        (json!({ "replicas": 0 }), "replicas: 0 is out of range, expected 1 to 1000"),
        (json!({ "replicas": 1001 }), "replicas: 1001 is out of range, expected 1 to 1000"),
        (with(json!({ "canary": 4 })), "update.canary: 4 is out of range, expected 0 to 3"),
        (with(json!({ "maxParallel": 0 })), "update.maxParallel: 0 is out of range, expected 1 to 1000"),
        (
            with(json!({ "minHealthyMs": "2d" })),
            "update.minHealthyMs: 172800000 is out of range, expected 0 to 86400000",
        ),
    ] {
        assert_eq!(refused(&keys), error);
    }
}

#[test]
fn invalid_setting_names_its_key() {
    for (keys, key) in [
        (json!({ "replicas": "3" }), "replicas"),
        (json!({ "update": { "canary": 1 } }), "update.canary"),
        (json!({ "update": { "maxParallel": 2 } }), "update.maxParallel"),
        (json!({ "replicas": 3, "update": { "promote": "manual" } }), "update.promote"),
        (json!({ "update": { "promote": "never" } }), "update.promote"),
        (json!({ "update": { "minHealthyMs": "1GiB" } }), "update.minHealthyMs"),
        (json!({ "kind": "task", "update": { "minHealthyMs": 1 } }), "update.minHealthyMs"),
        (json!({ "update": { "after": ["Db"] } }), "update.after[0]"),
        (json!({ "update": { "after": ["blog/db"] } }), "update.after[0]"),
        (json!({ "update": { "after": ["db", "shop/db"] } }), "update.after[1]"),
    ] {
        assert_eq!(parse(&keys).unwrap_err().key, key, "{keys}");
    }
}

#[test]
fn unknown_key_error_lists_the_settings() {
    let error = refused(&json!({ "update": { "maxParalel": 2 } }));
    assert!(error.contains("`maxParalel`, expected one of `rollback`, `rollbackData`,"), "{error}");
}

#[test]
fn replicas_cannot_share_exclusive_values() {
    let tap = json!({ "kind": "tap", "id": "web", "mac": "02:00:00:00:00:01" });
    let shared = json!({ "name": "data", "image": "/srv/data.img", "sizeMib": 1, "kind": "shared" });
    for (key, value, problem) in [
        ("kind", json!("task"), "a task cannot have replicas"),
        ("vsockCid", json!(5), "`vsockCid`"),
        ("interfaces", json!([tap]), "MAC addresses"),
        ("volumes", json!([shared]), "shared volume"),
        ("identity", json!({ "hostName": "web" }), "`identity.hostName`"),
    ] {
        let error = refused(&json!({ "replicas": 2, key: value }));
        assert!(error.starts_with("replicas: ") && error.contains(problem), "{error}");
    }
}

#[test]
fn replicas_can_publish_ports() {
    let ports = json!({ "http": { "port": 80, "publish": 8080 } });
    let keys = json!({ "replicas": 2, "network": { "mode": "cluster" }, "identity": {}, "ports": ports });
    assert_eq!(parse(&keys).unwrap().1.replicas, Some(2));
}

#[test]
fn replica_name_has_its_index_and_must_fit() {
    let replica = |group: &str| group.parse::<VmId>().unwrap().replica(10).map(|id| id.to_string());
    assert_eq!(replica("shop/web").unwrap(), "shop/web-10");
    assert!(replica(&"a".repeat(60)).is_ok() && replica(&"a".repeat(61)).is_err());
}

#[test]
fn routes_stay_out_of_the_spec() {
    let keys = |port: Value| json!({ "identity": {}, "network": {}, "ports": { "http": port } });
    let (plain, none) = parse(&keys(json!({ "port": 80, "domains": [], "preferLocal": false }))).unwrap();
    let (spec, rollout) =
        parse(&keys(json!({ "port": 80, "domains": ["B.test", "a.test"], "allowClients": ["::1"] })))
            .unwrap();
    assert!(spec == plain && none.is_default());
    assert_eq!(rollout.routes["http"].host_name().unwrap().as_str(), "b.test");

    let errors = [
        json!({ "port": 80, "domains": ["a.test", "A.test"] }),
        json!({ "port": 80, "domains": ["https://a.test"] }),
        json!({ "port": 80, "domains": ["a.test"], "protocol": "udp" }),
        json!({ "port": 80, "allowClients": ["::1"] }),
        json!({ "port": 80, "domains": ["a.test"], "allowClients": ["::1"], "publish": 81 }),
        json!({ "port": 80, "preferLocal": true }),
        json!({ "port": 80, "domain": "a.test" }),
    ];
    let limits = [
        json!({ "identity": {}, "network": { "mode": "lan", "egress": "none" } }),
        json!({ "identity": {}, "network": { "egress": "all", "allowTo": ["10.0.0.1"] } }),
        json!({ "network": { "egress": "none", "allowTo": ["::1"] } }),
        json!({ "health": { "checks": [{ "kind": "http", "address": "10.0.0.1:80", "path": "/", "host": "a\r\nb" }] } }),
    ];
    let errors: Vec<_> = errors.map(keys).iter().chain(&limits).map(refused).collect();
    insta::assert_snapshot!(errors.join("\n"), @r#"
    ports.http.domains: "a.test" is used twice
    ports.http.domains[0]: "https://a.test" is not a valid domain: write only the name, without a scheme, a port or a path
    ports.http.domains: "a.test" is not allowed: a domain needs a TCP port
    ports.http.allowClients: "::1/128" is not allowed: this needs `domains`
    ports.http.allowClients: "::1/128" is not allowed: every client can reach a published port; remove `publish`
    ports.http.preferLocal: "true" is not allowed: this needs `publish`
    ports.http.domain: unknown field `domain`, expected one of `port`, `publish`, `protocol`, `domains`, `allowClients`, `allowClientsOn`, `preferLocal`, `paths`, `redirectFrom`, `responseHeaders`, `speaks`, `auth`
    network.egress: "none" is not allowed: this needs `network.mode = "cluster"`, or an interface of the kind `user` or `tap`
    network.allowTo: "10.0.0.1/32" is not allowed: this needs `network.egress = "internet"` or `"none"`
    network.allowTo: "::1/128" is not allowed: this needs `network.ipv6`
    health.checks[0].host: "a\r\nb" is not allowed: expected a host name such as wiki.example.org, with an optional port
    "#);
}

#[test]
fn surge_is_refused_for_resources_that_two_instances_cannot_share() {
    let parse = |key: &str, value: serde_json::Value| {
        let resources = json!({ "vcpus": 1, "memoryMib": 64 });
        encoded(
            &json!({ "schema": 1, "resources": resources, "update": { "strategy": "surge" }, key: value }),
        )
    };
    let volume = |kind: &str| json!([{ "name": "data", "image": "data.img", "sizeMib": 1, "kind": kind }]);
    assert_eq!(parse("volumes", volume("ephemeral")).unwrap().1.strategy, UpdateStrategy::Surge);
    for (key, value) in [
        ("volumes", volume("local")),
        ("devices", json!(["0000:01:00.0"])),
        ("interfaces", json!([{ "kind": "tap", "id": "vm-web", "mac": "02:00:00:00:00:01" }])),
        ("vsockCid", json!(3)),
        ("kind", json!("task")),
    ] {
        assert_eq!(parse(key, value).unwrap_err().key, "update.strategy", "{key}");
    }
}
