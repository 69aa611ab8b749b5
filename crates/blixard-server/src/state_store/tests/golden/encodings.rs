//! The labels, slashes and sentences that `apply` reads. Release 0.3.0 computed the digests of version 11.
//!
//! The texts are spelled out, so that a change to the codec fails these tests.

use blixard_core::data::state::OperationPhase;
use blixard_core::model::command::{DataCommand, MoveRequest, OperationRequest, PhaseStatus};
use serde_json::{Value, json};

use super::version_10::phase;
use super::*;

/// Applies a log on two hosts with different CPUs, and returns a hash of all digests. Every entry must be accepted.
fn digest_at(version: u32, log: Vec<Command>) -> Sha256Hash {
    let newest = StateMachineVersion(version);
    let mut setup = [members(), upgrade(newest)].concat();
    setup.extend([1, 2].map(|node| {
        let mut facts = NodeFacts { machine_version: newest, cpu: format!("cpu{node}"), ..facts() };
        let sharing = json!({ "virtiofs": true, "directories": { "/srv": "write" } });
        facts.policy.sharing = serde_json::from_value(sharing).unwrap();
        facts.policy.labels.insert("blixard/lan.home".to_owned(), "eth0".to_owned());
        session(node, facts)
    }));
    let count = log.len();
    let digests = made_of([setup, log].concat());
    let is_accepted =
        |line: &str| ["Changed", "Begun", "Deployed"].iter().any(|outcome| line.contains(outcome));
    assert!(digests.lines().rev().take(count).all(is_accepted), "{digests}");
    Sha256Hash::of(digests.as_bytes())
}

fn written(name: &str, runner: &str, mut json: Value) -> Deploy {
    json["schema"] = json!(1);
    json["resources"] = json!({ "vcpus": 1, "memoryMib": 100 });
    let (spec, rollout, settings) = encoded(&json);
    let mut command = deployment(name, runner, |stored| *stored = spec);
    command.rollout.data.settings.insert(name.parse().unwrap(), settings);
    if !rollout.routes.is_empty() {
        command.rollout.routes.insert(name.parse().unwrap(), rollout.routes);
    }
    command
}

fn started(json: Value) -> Vec<Command> {
    vec![Command::Deploy(written("db", "a", json)), place("db", 1, 1), report(1, 1, "db", 1, healthy(1))]
}

/// Three attempts. A portable guest falls back from a live move to a restart, and then to an offline move.
fn moves(labels: &Value) -> Vec<Command> {
    let request = OperationRequest::Move(MoveRequest { to: NodeId(2), live: None, is_drain: false });
    let begin = || Command::Data(DataCommand::Begin { vm: "db".parse().unwrap(), request: request.clone() });
    let fail = |operation, reason: &str| {
        phase(1, operation, OperationPhase::Preparing, PhaseStatus::Failed(reason.into()))
    };
    let volumes = json!([{ "name": "data", "image": "data.img", "sizeMib": 100 }]);
    let mut log =
        started(json!({ "liveMigration": true, "canShutdown": true, "volumes": volumes, "labels": labels }));
    log.extend([
        begin(),
        fail(
            1,
            "the target's CPU has another vendor, or lacks a feature of the guest's model; choose another",
        ),
        begin(),
        fail(2, "the guest cannot be copied while it runs: its hypervisor has no QMP socket"),
        begin(),
    ]);
    log
}

#[test]
fn moves_that_fall_back_match_golden_digests() {
    let portable = moves(&json!({ "blixard/cpu": "Nehalem" }));
    insta::assert_snapshot!(digest_at(11, portable), @"sha256-cEP4zv8+wvJvqhE1ap7qhUmteYO1/C4klR0faJ2anyU=");
    // A stored label counts whatever its value is.
    let without_qmp = moves(&json!({ "blixard/no-qmp": "false" }));
    insta::assert_snapshot!(digest_at(11, without_qmp), @"sha256-CDTNdCuF4myNY7415GJi+vZKhAUaEZ/C66bty/tGWU8=");
}

#[test]
fn rehearsal_of_a_state_share_matches_golden_digests() {
    let json = json!({
        "identity": {}, "network": { "ipv6": true, "lans": { "home": { "mac": "02:00:00:00:00:01" } } },
        "labels": { "blixard/boot.part": "a:b", "team": "shop" },
        "shares": [{ "tag": "pages", "source": "/srv", "protocol": "virtiofs", "socket": "a.sock", "state": true }],
    });
    let mut log = started(json.clone());
    log.push(Command::Rehearse(written("db", "b", json)));
    insta::assert_snapshot!(digest_at(11, log), @"sha256-sbhtuz8TzCEnQa0/pEWGouV8d3nqc3w8RFI/EneU9YQ=");
}

#[test]
fn route_with_a_sign_in_matches_golden_digests() {
    let site = |name, port: Value| {
        let json = json!({ "identity": {}, "network": {}, "ports": { "http": port } });
        Command::Deploy(written(name, name, json))
    };
    let auth = json!({ "vm": "sso", "path": "/check", "headers": ["Remote-User"], "except": ["/ping"] });
    let log = vec![
        Command::Network(NetworkCommand::Enable { range: "10.213.0.0/16".parse().unwrap() }),
        site("sso", json!({ "port": 80, "domains": ["sso.test"] })),
        site("wiki", json!({ "port": 80, "domains": ["wiki.test"], "auth": auth, "speaks": "h2c" })),
    ];
    insta::assert_snapshot!(digest_at(11, log), @"sha256-ua+S1VFSklhWDBBWaTP60/Bg/udzmIWxGNr6EvHrTbY=");
}

#[test]
fn rollback_of_a_guard_and_a_name_matches_golden_digests() {
    use blixard_core::model::command::RolloutCommand::{Advance, Rollback};

    let site = |clients: &[&str]| json!({ "identity": {}, "network": {}, "ports": { "a": { "port": 80, "domains": ["a.test"], "allowClients": clients } } });
    let mut renamed = written("pg", "b", site(&["10.0.0.0/8"]));
    renamed.rollout.data.renames.insert("pg".parse().unwrap(), "db".parse().unwrap());
    let mut log = vec![Command::Network(NetworkCommand::Enable { range: "10.213.0.0/16".parse().unwrap() })];
    log.extend(started(site(&[])));
    log.extend([Command::Deploy(renamed), place("pg", 1, 1), report(1, 2, "pg", 1, healthy(2))]);
    log.extend([Advance, Rollback { to: None }].map(Command::Rollout));
    insta::assert_snapshot!(digest_at(12, log), @"sha256-LuIuk5w8SzMUPbGSB2j3Rge0b8t2x5GhjiQS4zcUj2k=");
}
