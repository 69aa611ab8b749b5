//! The golden log of state machine version 11.

use blixard_core::data::state::OperationPhase;
use blixard_core::model::Diagnosis;
use blixard_core::model::command::{DataChoice, DataCommand, OperationRequest};

use super::version_9::flake;
use super::version_10::done;
use super::*;

#[test]
fn version_11_log_matches_golden_digests() {
    let generation = GenerationNumber(1);
    let troubled = Diagnosis {
        open_ports: [80].into(),
        closed_ports: [(81, "refused ".repeat(100))].into(),
        units: Some("unit job.service is failed".to_owned()),
        root: Some("the root file system is full".to_owned()),
        is_recovering: true,
        redirected_check: None,
        has_unkept_files: false,
    };
    let reports = [
        VmReport::Diagnosed { generation, diagnosis: troubled.into() },
        healthy(1),
        VmReport::Diagnosed { generation, diagnosis: Box::default() },
    ];
    let mut log = [members(), upgrade(StateMachineVersion::V11)].concat();
    log.extend([flake("a", 2), place("store", 1, 1)]);
    log.extend((1..).zip(reports).map(|(sequence, news)| report(1, sequence, "store", 1, news)));
    insta::assert_snapshot!(Sha256Hash::of(made_of(log).as_bytes()), @"sha256-Ydd5mulCjv2GuVHgFEOZl3yHr3HeHfqdum9co0jr3RE=");
}

/// A guest on a LAN, with an image in place and a state share, switches, fails, and switches back.
#[test]
fn version_11_switch_matches_golden_digests() {
    let mut facts = NodeFacts { machine_version: StateMachineVersion::V11, ..facts() };
    facts.policy.sharing =
        serde_json::from_str(r#"{"virtiofs": true, "directories": {"/tank/": "write"}}"#).unwrap();
    facts.policy.labels.insert("blixard/lan.home".to_owned(), "eth0".to_owned());
    let written = serde_json::json!({
        "schema": 1, "resources": {"vcpus": 1, "memoryMib": 100}, "identity": {},
        "agent": {"transport": "serial"}, "update": {"strategy": "switch"}, "network": {"lans": {"home": {}}},
        "volumes": [{"name": "disk", "image": "/tank/disk.img", "sizeMib": 10}],
        "shares": [{"tag": "pages", "source": "pages", "protocol": "9p"}],
    });
    let app = |runner| deploy("app", runner, |spec| *spec = encoded(&written).0);
    let begun = |number| VmReport::Preparing { generation: GenerationNumber(number), last_error: None };
    let mut log = [members(), upgrade(StateMachineVersion::V11)].concat();
    log.extend([
        session(1, facts),
        app("a"),
        place("app", 1, 1),
        report(1, 1, "app", 1, healthy(1)),
        app("b"),
    ]);
    let reports =
        [begun(2), running(2, HealthStatus::Unhealthy { reason: "broken".into() }), begun(1), healthy(1)];
    log.extend((2..).zip(reports).map(|(sequence, news)| report(1, sequence, "app", 1, news)));
    let made = made_of(log);
    assert!(made.lines().rev().take(4).all(|line| line.ends_with("Changed")), "{made}");
    insta::assert_snapshot!(Sha256Hash::of(made.as_bytes()), @"sha256-EODy6gVBD3OW0laVMAP4hEh93lSmdjXYQZVJzZHktsE=");
}

/// An import, a rename, a pinned backup, and a recovery after which a host reports another image.
#[test]
fn version_11_data_matches_golden_digests() {
    let host = |json: &str| {
        let report = serde_json::from_str(json).unwrap();
        Command::Data(DataCommand::Report { node: NodeId(1), daemon: daemon(1), report })
    };
    let volumes = r#"[{"name": "data", "image": "data.img", "sizeMib": 100}]"#;
    let with_data = |name| deployment(name, "a", |spec| spec.disks = serde_json::from_str(volumes).unwrap());
    let mut rename = with_data("pg");
    let vm = || "pg".parse().unwrap();
    rename.rollout.data.renames.insert(vm(), "db".parse().unwrap());
    let policy = r#"{"backupRepositories": {"default": {"local": {"url": "/srv", "secret": "key"}}}}"#;
    let request = OperationRequest::PinnedBackup { repository: "local".parse().unwrap(), initializes: false };
    let found = r#"{"inventory": [{"volume": "pg:data", "image": {"image": "data.img", "sizeMib": 100, "instance": 9}}]}"#;
    let log = vec![
        session_at(1, StateMachineVersion::V11),
        apply_policy(policy),
        host(r#"{"portable": ["/srv/nfs"]}"#),
        Command::Secret(SecretCommand::AdoptKey { fingerprint: Sha256Hash([1; 32]) }),
        Command::Secret(SecretCommand::Set { id: "key".parse().unwrap(), ciphertext: "AAAA".to_owned() }),
        Command::Deploy(with_data("db")),
        place("db", 1, 1),
        report(1, 1, "db", 1, healthy(1)),
        host(r#"{"imported": "db:data"}"#),
        Command::Deploy(rename),
        report(1, 2, "db", 1, VmReport::Stopped),
        done(1, 1, OperationPhase::Installing),
        Command::Data(DataCommand::Begin { vm: vm(), request }),
        Command::Fence(FenceCommand::BeginIncarnation {
            incarnation: Incarnation(77),
            survivor: Some(NodeId(1)),
        }),
        session_at(1, StateMachineVersion::V11),
        host(found),
        Command::Data(DataCommand::Choose { vm: vm(), choice: DataChoice::Node(NodeId(1)) }),
        Command::Data(DataCommand::ReleaseShares { vm: vm(), to: None }),
    ];
    insta::assert_snapshot!(made_of([members(), upgrade(StateMachineVersion::V11), log].concat()), @"
    1 0B9DC3WC7LCU Changed
    2 QqdFhol1seyS Changed
    3 ZOMm1SbCW35b Changed
    4 Xzv1Uy7pzBtw Changed
    5 hBW1M5k6HL5G Changed
    6 ChPk8C+bBl7M Changed
    7 aI6lPcDp2z0O Changed
    8 eTo76bIFINJ6 Changed
    9 uhptLus+HLOm Unchanged
    10 dx94wYqkb34h Changed
    11 KthmAfhT+f2m Changed
    12 2Oz2I+lFSARF Changed
    13 qit6WO9GXK9c Certified
    14 PsFwSrieM9iB Certified
    15 fpfxJWZQ+o0y Certified
    16 7BG/FIVMb6br Changed
    17 FFf2NaTQgI4B Changed
    18 88ivMcOjZX4y Changed
    19 KG3PY3rZIVjs Changed
    20 jh3hW+SnC/YP Changed
    21 fr9+1XcPp7KK Changed
    22 azU45DqbeNH4 Changed
    23 XoHrGZx3UB6v Changed
    24 iYO+dPLVsjK0 Changed
    25 xVJLZXdeZHpL Deployed
    26 i0tjNNSXJl8v Changed
    27 Cgh1GSrBiu2v Changed
    28 wZlbv83jpkXc Changed
    29 StGpS2Rnz8Dg Deployed
    30 gGxLeTAzZm06 Changed
    31 lzdyA9BDVEsa Changed
    32 C9IpKtcG6uG5 Begun
    33 zqEtmg/qhJVr Changed
    34 Jxjc7I/T+Jbe Changed
    35 ammY2bO5zRT1 Changed
    36 2Yq2X5XCeMY/ Changed
    37 cpdY7YVs5kTr Changed
    ");
}
