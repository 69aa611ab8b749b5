//! The rollback of a generation together with its data.

use blixard_model::GenerationNumber;

use super::*;
use crate::data::state::CopySource;
use crate::model::command::RolloutCommand;
use crate::vm::rules::retention::forgettable;

const WITH_DATA: &str = r#"{"rollbackData":true}"#;

/// Generation 2 has been deployed, and its snapshot taken.
fn on_trial() -> Cluster {
    let mut cluster = cluster();
    cluster.deploy_protected("two", WITH_DATA);
    cluster.halt("db");
    assert_eq!(cluster.waiting("db").unwrap(), "waiting for snapshot 1");
    cluster.copy_and_install();
    cluster
}

#[test]
fn unhealthy_generation_is_reverted_with_its_data() {
    let mut cluster = on_trial();
    cluster.boot("db", 1, no_answer());
    assert_eq!(cluster.vm("db").target.0, 1);
    assert!(!cluster.vm("db").should_keep_placement());
    cluster.halt("db");
    assert_eq!(cluster.waiting("db").unwrap(), "waiting for restore 2");
    cluster.copy_and_install();
    assert_eq!(cluster.snapshots(), ["before-update-1", "failed-update-2"]);
    assert!(cluster.state.data.trials.is_empty());
    cluster.boot("db", 1, HealthStatus::Healthy);
}

#[test]
fn generation_that_was_healthy_keeps_its_data() {
    let mut cluster = on_trial();
    cluster.boot("db", 1, HealthStatus::Healthy);
    cluster.ok(report(1, "db", 2, running(2, no_answer())));
    assert!(cluster.state.data.trials.is_empty() && cluster.state.data.operations.is_empty());
    assert_eq!(forgettable(&cluster.state, 1), []);
}

#[test]
fn second_update_first_undoes_the_writes_of_an_unproven_one() {
    let mut cluster = on_trial();
    cluster.boot("db", 1, HealthStatus::Pending);
    cluster.deploy_protected("three", WITH_DATA);
    assert_eq!(cluster.operation().source, CopySource::Snapshot { name: "before-update-1".parse().unwrap() });
}

#[test]
fn new_generation_does_not_start_without_its_snapshot() {
    let mut cluster = cluster();
    let mut failing = cluster.clone();
    cluster.ok(session(1, 1, NodeFacts { disk_mib: Some(200), ..facts(1024) }));
    cluster.deploy_protected("two", WITH_DATA);
    assert!(cluster.vm("db").should_keep_placement());
    assert!(cluster.vm("db").rollback.as_ref().unwrap().reason.contains("n1 has 80 MiB left"));
    failing.deploy_protected("two", WITH_DATA);
    failing.halt("db");
    failing.ok(failing.phase_report(PhaseStatus::Failed("full".into())));
    assert_eq!((cluster.vm("db").target.0, failing.vm("db").target.0, failing.waiting("db")), (1, 1, None));
}

#[test]
fn old_generation_does_not_start_without_its_restore() {
    let mut cluster = on_trial();
    cluster.boot("db", 1, no_answer());
    cluster.ok(cluster.phase_report(PhaseStatus::Failed("full".into())));
    assert_eq!(cluster.vm("db").desired, Desired::Stopped);
    cluster.halt("db");
    let rollback = RolloutCommand::RollbackVm { vm: vm("db"), generation: Some(GenerationNumber(1)) };
    cluster.refuses(Command::Rollout(rollback), "still has the data of a failed update");
    cluster.deploy_protected("three", WITH_DATA);
    assert!(cluster.operation().is_restore());
    assert_eq!(cluster.snapshots(), ["before-update-1"]);
}

#[test]
fn manual_rollback_changes_generation_and_data_at_the_commit() {
    let mut cluster = on_trial();
    cluster.boot("db", 1, HealthStatus::Healthy);
    assert!(cluster.state.snapshot_for_rollback(&vm("db"), Some(GenerationNumber(2))).is_err());
    let (name, generation) = cluster.state.snapshot_for_rollback(&vm("db"), None).unwrap();
    cluster.ok(begin(OperationRequest::RestoreSnapshot { name, generation: Some(generation) }));
    cluster.finish(OperationPhase::Copying);
    assert_eq!(cluster.vm("db").target.0, 2);
    cluster.halt("db");
    assert_eq!((cluster.vm("db").target.0, cluster.operation().phase), (1, OperationPhase::Installing));
    cluster.finish(OperationPhase::Installing);
    assert!(cluster.state.data.trials.is_empty());
}
