//! Problems of backups, operations and volumes.

use blixard_model::VmId;

use super::{ClusterView, Kind, LASTING_MS, MAINTENANCE_MS, Problem, Problems, Severity, Subject, because};
use crate::data::state::{BackupStatus, OperationPhase, SnapshotReason, TrialStage, declares};
use crate::deploy::notes::remedy;
use crate::model::ClusterState;
use crate::schedule::backups::{BackupHealth, cluster_health, health_of};
use crate::schedule::upkeep;

pub(super) fn find(view: &ClusterView<'_>, found: &mut Problems) {
    let state = view.state;
    if view.grants.admin
        && let Some(health) = cluster_health(state, view.now)
    {
        backups(None, health, &state.data.cluster_backup, found);
    }
    for (vm, protected) in &state.data.protected {
        if let Some(health) = health_of(state, vm, view.now) {
            backups(Some(vm), health, &protected.backups, found);
        }
        if let Some(error) = protected.backups.verification.as_ref().and_then(|last| last.error.as_ref()) {
            let summary = because("has a failed verification", error);
            found.add(Problem::of_vm(Kind::Verification, vm, summary, &format!("backup verify {vm}")));
        }
    }
    for open in state.data.operations.values().filter(|open| open.phase == OperationPhase::Installing) {
        let Some(error) = state.explained_error(open) else { continue };
        let summary = format!("cannot finish {} {}: {error}", open.noun(), open.id);
        let severity = if open.is_restore() { Severity::Critical } else { Severity::Warning };
        let problem = Problem::of_vm(Kind::Operation, &open.vm, summary, "operation list");
        found.add(problem.with(severity).held(LASTING_MS));
    }
    repositories(view, found);
    volumes(state, found);
}

fn repositories(view: &ClusterView<'_>, found: &mut Problems) {
    let data = &view.state.data;
    if view.grants.admin
        && let Some((_, repository)) = data.policy.cluster_repository()
        && let Some(error) =
            data.upkeep.get(&repository.url).and_then(|upkeep| upkeep.check.as_ref()?.error.as_ref())
    {
        let summary = because("the cluster's own repository has failed its check", error);
        found.add(Problem::of_cluster(Kind::BackupCheck, summary, "backup list").with(Severity::Critical));
    }
    for used in upkeep::used(view.state) {
        let name = format!("repository {}/{}", used.vm.tenant(), used.name);
        let problem = |kind, text: &str, error: &str, verb: &str| {
            let summary = because(&format!("{name} {text}"), error);
            let command = format!("backup {verb} {}", used.vm);
            Problem::of_cluster(kind, summary, &command).about(&name).in_tenant(used.vm.tenant())
        };
        let status = used.status().cloned().unwrap_or_default();
        if let Some(error) = status.check.and_then(|last| last.error) {
            found.add(
                problem(Kind::BackupCheck, "has failed its check", &error, "check").with(Severity::Critical),
            );
        }
        if let Some(error) = status.retention.and_then(|last| last.error)
            && used.unretained(view.now).next().is_some()
        {
            found.add(problem(Kind::Retention, "has failing retention", &error, "list"));
        } else if used.is_retention_overdue(view.now) {
            let reason = "for two days it has not been idle, or has had no upgraded host";
            found.add(problem(Kind::Retention, "has overdue retention", reason, "list").held(MAINTENANCE_MS));
        }
    }
}

/// Without `vm`, they are the cluster's own.
fn backups(vm: Option<&VmId>, health: BackupHealth, status: &BackupStatus, found: &mut Problems) {
    let subject = vm.cloned().map_or(Subject::Cluster, Subject::Vm);
    let command = vm.map_or_else(|| "backup list".to_owned(), |vm| format!("backup create {vm}"));
    if let Some(error) = &status.retention_error {
        let summary = "the cluster's own backup has failing retention";
        found.add(Problem::new(Kind::Retention, subject.clone(), because(summary, error), &command));
    }
    let (kind, summary) = match (health, vm) {
        (BackupHealth::Failed, Some(_)) => (Kind::Backup, "has a failed backup"),
        (BackupHealth::Overdue, Some(_)) => (Kind::Backup, "has an overdue backup"),
        (BackupHealth::Failed, None) => (Kind::ClusterBackup, "the cluster's own backup has failed"),
        (BackupHealth::Overdue, None) => (Kind::ClusterBackup, "the cluster's own backup is overdue"),
        _ => return,
    };
    let reason = status.failure.as_ref().map_or("", |failure| &failure.reason);
    found.add(Problem::new(kind, subject, because(summary, reason), &command));
}

/// The lasting consequences of deployments.
fn volumes(state: &ClusterState, found: &mut Problems) {
    let mut add = |vm: &VmId, summary: String, command: &str| {
        found.add(Problem::of_vm(Kind::Data, vm, summary, command).held(LASTING_MS));
    };
    for (old, new) in &state.data.displaced {
        let spec = state.vms.get(&old.vm).and_then(|vm| state.target_spec(vm));
        if spec.is_none_or(|spec| !declares(spec, &old.name)) {
            let summary = format!(
                "has the unused volume {}, while {new} was started empty; delete the one that you do not \
                 need, and for the old data {}",
                old.name,
                remedy(state, old, new)
            );
            add(&old.vm, summary, "volume list");
        }
    }
    // The deletion of a temporary snapshot ends when the overlays are merged, which needs the copy for the other.
    for (vm, snapshots) in &state.data.snapshots {
        let is_merging = snapshots.values().any(|snapshot| snapshot.is_temporary && snapshot.deleting);
        let failed = snapshots
            .iter()
            .find(|(_, snapshot)| snapshot.reason == SnapshotReason::Revert && !snapshot.deleting);
        if is_merging && let Some((name, _)) = failed {
            let summary = format!(
                "has no new backups or updates until its host has copied snapshot {name}; if the disk lacks the room, \
                 delete that snapshot"
            );
            add(vm, summary, &format!("snapshot delete {vm} {name}"));
        }
    }
    for (vm, trial) in &state.data.trials {
        let TrialStage::Unreverted(name, _) = &trial.stage else { continue };
        let summary = format!(
            "is stopped, because snapshot {name} was not restored after a failed update; a start tries again"
        );
        add(vm, summary, &format!("vm start {vm}"));
    }
}
