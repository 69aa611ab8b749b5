//! The default of `update.rollbackData`.

use blixard_model::definition::RunnerFacts;

use super::*;
use crate::cluster::state::version::StateMachineVersion;
use crate::fencing::assignment::Intent;
use crate::model::command::{Control, RolloutCommand, VmDefinition};

/// Deploys a runner that opens overlays.
fn update(cluster: &mut Cluster, runner: &str) {
    let spec =
        Definition { runner: RunnerFacts { opens_overlays: true, ..RunnerFacts::default() }, ..database() };
    deploy_with_default(cluster, vec![definition("db", runner, spec)]);
}

fn deploy_with_default(cluster: &mut Cluster, vms: Vec<VmDefinition>) {
    let mut command = deploy_of(vms);
    command.rollout.protection.entry(vm("db")).or_default().auto_rollback_data = true;
    cluster.ok(Command::Deploy(command));
}

fn on_trial() -> Cluster {
    let mut cluster = cluster();
    update(&mut cluster, "two");
    cluster.halt("db");
    cluster.copy_and_install();
    cluster
}

#[test]
fn old_generation_serves_while_the_new_one_is_fetched() {
    let mut cluster = cluster();
    update(&mut cluster, "two");
    assert_matches!(cluster.intent_on(1, "db"), Intent::Run(run) if run.orders.awaits_snapshot);
    assert!(!cluster.state.is_closed_for_trial(&vm("db")));
    cluster.halt("db");
    assert!(cluster.state.is_closed_for_trial(&vm("db")));
    assert!(cluster.orders(1).operations[&vm("db")].defers_copy);
    cluster.copy_and_install();
    cluster.boot("db", 1, HealthStatus::Pending);
    assert_matches!(cluster.intent_on(1, "db"), Intent::Run(run) if !run.orders.awaits_snapshot);
}

#[test]
fn host_of_the_last_release_stops_at_once_and_copies() {
    let mut cluster = cluster();
    cluster.ok(session(1, 1, NodeFacts { machine_version: StateMachineVersion::V12, ..facts(1024) }));
    update(&mut cluster, "two");
    assert_eq!(cluster.intent_on(1, "db"), Intent::Stop);
    cluster.halt("db");
    assert!(!cluster.orders(1).operations[&vm("db")].defers_copy);
}

#[test]
fn snapshot_needs_no_quota_and_goes_with_a_healthy_update() {
    let mut cluster = cluster();
    cluster.ok(policy(r#"{"tenants":{"default":{"quota":{"diskMib":120}}}}"#));
    update(&mut cluster, "two");
    cluster.halt("db");
    cluster.copy_and_install();
    assert_eq!(cluster.snapshots(), ["before-update-1"]);
    assert_eq!(cluster.state.usage(NodeId(1)).disk_mib, 120);
    cluster.boot("db", 1, HealthStatus::Healthy);
    assert_eq!(cluster.snapshots(), [""; 0]);
}

#[test]
fn failed_update_keeps_only_the_abandoned_data() {
    let mut cluster = on_trial();
    cluster.boot("db", 1, no_answer());
    cluster.halt("db");
    // The runner of generation 1 opens no overlay.
    assert!(!cluster.orders(1).operations[&vm("db")].defers_copy);
    cluster.copy_and_install();
    assert_eq!((cluster.vm("db").target.0, cluster.snapshots()), (1, vec!["failed-update-2".to_owned()]));
}

#[test]
fn snapshot_stays_if_the_vm_is_deleted_on_trial() {
    let mut cluster = on_trial();
    cluster.boot("db", 1, HealthStatus::Pending);
    cluster.ok(crate::fixture::delete("db"));
    assert_eq!(cluster.snapshots(), ["before-update-1"]);
    assert_eq!(cluster.state.usage(NodeId(1)).disk_mib, 240);
    let name = "before-update-1".parse().unwrap();
    assert!(crate::last_copy::of_snapshot(&cluster.state, &vm("db"), &name).is_some());
}

fn deleted() -> Cluster {
    let mut cluster = cluster();
    cluster.ok(crate::fixture::delete("db"));
    cluster.halt("db");
    cluster
}

#[test]
fn deleted_vm_that_returns_with_new_code_can_get_its_data_back() {
    let mut cluster = deleted();
    update(&mut cluster, "two");
    cluster.copy_and_install();
    assert_eq!(cluster.snapshots(), ["before-update-1"]);
    cluster.boot("db", 1, HealthStatus::Pending);
    update(&mut cluster, "one");
    cluster.halt("db");
    assert!(cluster.operation().is_restore());
}

#[test]
fn deleted_vm_that_returns_unchanged_needs_no_snapshot() {
    let mut cluster = deleted();
    update(&mut cluster, "one");
    assert!(cluster.state.data.trials.is_empty());
}

#[test]
fn trial_of_a_stopped_vm_begins_with_its_start() {
    let mut cluster = cluster();
    cluster.stop_db();
    update(&mut cluster, "two");
    assert!(cluster.state.data.operations.is_empty() && !cluster.state.is_on_trial(&vm("db")));
    cluster.ok(desired("db", Desired::Running));
    assert_eq!(cluster.waiting("db").unwrap(), "waiting for snapshot 1");
}

fn updated_on_a_lost_host() -> Cluster {
    let mut cluster = cluster();
    update(&mut cluster, "two");
    cluster.halt("db");
    cluster.ok(crate::fixture::lost(1));
    cluster
}

#[test]
fn trial_continues_when_its_lost_host_returns() {
    let mut cluster = updated_on_a_lost_host();
    assert!(cluster.state.data.operations.is_empty() && cluster.waiting("db").is_some());
    cluster.ok(crate::fixture::back(1));
    cluster.copy_and_install();
    assert_eq!((cluster.vm("db").target.0, cluster.snapshots().len()), (2, 1));
}

#[test]
fn trial_on_a_lost_host_allows_a_restore_on_another() {
    let mut cluster = updated_on_a_lost_host();
    cluster.add_repository();
    cluster.ok(restore::whole_backup(2, "data.img", 20));
    cluster.copy_and_install();
    // The new generation is still unproven, so the restored data gets its own snapshot.
    assert!(cluster.operation().is_trial && cluster.operation().node == Some(NodeId(2)));
}

#[test]
fn writes_that_may_be_reverted_are_not_backed_up() {
    let mut cluster = on_trial();
    cluster.add_repository();
    cluster.boot("db", 1, HealthStatus::Pending);

    cluster.refuses(back_up(), "may still be reverted");
    cluster.ok(report(1, "db", 2, running(2, HealthStatus::Healthy)));
    cluster.ok(back_up());
}

#[test]
fn update_starts_on_an_imported_disk_without_a_trial() {
    let mut cluster = cluster();
    cluster.stop_db();
    let report = DataReport::Imported("db:data".parse().unwrap());
    cluster.ok(data_report(1, report));
    update(&mut cluster, "two");
    cluster.ok(desired("db", Desired::Running));
    assert!(cluster.state.data.operations.is_empty() && cluster.state.data.trials.is_empty());
    assert_eq!(cluster.vm("db").target.0, 2);
}

#[test]
fn abort_leaves_code_that_was_healthy_on_its_data() {
    for (health, target) in [(HealthStatus::Pending, 1), (HealthStatus::Healthy, 2)] {
        let mut cluster = cluster();
        let vms = vec![definition("db", "two", database()), definition("web", "one", spec(64))];
        deploy_with_default(&mut cluster, vms);
        cluster.halt("db");
        cluster.copy_and_install();
        cluster.boot("db", 1, health);
        cluster.ok(Command::Rollout(RolloutCommand::Control { deployment: 2, control: Control::Abort }));
        let step = &cluster.state.rollouts.deployments[&2].steps[&vm("db")];
        assert_eq!((step.goal().unwrap().0, step.cause.is_some()), (target, target == 2));
    }
}

#[test]
fn import_ends_a_trial_and_keeps_its_snapshot() {
    let mut cluster = on_trial();
    cluster.boot("db", 1, HealthStatus::Pending);
    cluster.stop_db();
    let report = DataReport::Imported("db:data".parse().unwrap());
    cluster.ok(data_report(1, report));
    assert!(cluster.state.data.trials.is_empty());
    assert_eq!(cluster.snapshots(), ["before-update-1"]);
}
