//! The checks before a restore's commit, and the ways out after it.

use std::assert_matches;

use blixard_model::VolumeName;

use super::*;
use crate::data::state::Hold;

/// Operation 2 is committed, and keeps `before-restore-2`.
fn commit_restore(cluster: &mut Cluster) {
    cluster.ok(restore::request("a"));
    cluster.finish(OperationPhase::Copying);
    if cluster.state.is_placed(&vm("db")) {
        cluster.halt("db");
    }
    assert_eq!(cluster.operation().phase, OperationPhase::Installing);
}

fn fail(cluster: &mut Cluster) {
    cluster.ok(cluster.phase_report(PhaseStatus::Failed("the disk is full".into())));
}

fn stuck() -> Cluster {
    let mut cluster = cluster();
    cluster.take_snapshot("a");
    commit_restore(&mut cluster);
    cluster.refuses(cancel(2), "is committed");
    fail(&mut cluster);
    cluster
}

#[test]
fn host_is_told_what_a_restore_replaces() {
    let mut cluster = cluster();
    cluster.ok(snapshot("a"));
    assert_eq!(cluster.orders(1).operations[&vm("db")].replaces, None);
    cluster.copy_and_install();
    cluster.ok(restore::request("a"));
    assert_eq!(cluster.orders(1).operations[&vm("db")].replaces.as_ref().unwrap().len(), 2);
}

#[test]
fn stuck_restore_returns_to_its_kept_snapshot() {
    for command in [cancel(2), restore::request("before-restore-2")] {
        let mut cluster = stuck();
        assert!(
            cluster.problems(Kind::Operation)[0]
                .contains("`blixard operation cancel 2` returns to the earlier data")
        );
        cluster.refuses(restore::request("a"), "already has an operation");
        cluster.ok(command);
        assert_matches!(cluster.orders(1).operations[&vm("db")].step, Some(Step::Undo(_)));
        assert!(cluster.waiting("db").is_some());
        cluster.finish(OperationPhase::Installing);
        assert_eq!(cluster.result(), OperationResult::Succeeded);
        assert_eq!(cluster.snapshots(), vec!["a".to_owned()]);
        assert_eq!(cluster.waiting("db"), None);
    }
}

#[test]
fn vm_waits_if_its_earlier_data_was_lost() {
    let mut cluster = stuck();
    cluster.ok(cancel(2));
    let missing: Vec<VolumeName> = vec!["log".parse().unwrap()];
    cluster.ok(cluster.phase_report(PhaseStatus::Done(PhaseResult { missing, ..PhaseResult::default() })));
    assert!(cluster.waiting("db").unwrap().contains("its restore has ended early"));
}

#[test]
fn vm_waits_if_its_earlier_data_was_in_doubt() {
    let mut cluster = cluster();
    cluster.take_snapshot("a");
    cluster.state.data.holds.insert(vm("db"), Hold::UnfinishedUpdate("a".parse().unwrap()));
    commit_restore(&mut cluster);
    fail(&mut cluster);
    cluster.ok(cancel(2));
    cluster.finish(OperationPhase::Installing);
    assert!(cluster.waiting("db").unwrap().contains("volume choose"));
}

#[test]
fn stuck_undo_can_be_ended_too() {
    let mut cluster = stuck();
    cluster.ok(cancel(2));
    fail(&mut cluster);
    cluster.ok(cancel(3));
    assert!(cluster.waiting("db").unwrap().contains("restore again"));
    cluster.ok(restore::request("a"));
}

#[test]
fn restore_ends_the_failure_of_its_vm() {
    let mut cluster = cluster();
    cluster.take_snapshot("a");
    cluster.ok(report(1, "db", 1, host_failure(1, "replaced")));
    commit_restore(&mut cluster);
    cluster.finish(OperationPhase::Installing);
    assert_eq!(cluster.vm("db").failure(), None);
}
