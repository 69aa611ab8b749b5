//! The golden log of state machine version 11.

use blixard_core::model::Diagnosis;

use super::version_9::flake;
use super::*;

#[test]
fn version_11_log_matches_golden_digests() {
    let announce = |node| Command::AnnounceVersion { node: NodeId(node), newest: StateMachineVersion::V11 };
    let generation = GenerationNumber(1);
    let troubled = Diagnosis {
        open_ports: [80].into(),
        closed_ports: [(81, "refused ".repeat(100))].into(),
        units: Some("unit job.service is failed".to_owned()),
        root: Some("the root file system is full".to_owned()),
        is_recovering: true,
    };
    let reports = [
        VmReport::Diagnosed { generation, diagnosis: troubled.into() },
        VmReport::Running { generation, health: HealthStatus::Healthy },
        VmReport::Diagnosed { generation, diagnosis: Box::default() },
    ];
    let mut log = members();
    log.extend([announce(1), announce(2), flake("a", 2), place("store", 1, 1)]);
    log.extend((1..).zip(reports).map(|(sequence, own)| report(1, sequence, "store", 1, own)));
    insta::assert_snapshot!(Sha256Hash::of(made_of(log).as_bytes()), @"sha256-Ydd5mulCjv2GuVHgFEOZl3yHr3HeHfqdum9co0jr3RE=");
}
