//! Converts operations, snapshots and backups to their client API form, and encodes their records between nodes.

use blixard_core::data::state::{
    BackupStatus, CopySource, MoveMethod, Operation, OperationKind, OperationPhase, OperationResult, Snapshot,
};
use blixard_core::deploy::notes;
use blixard_core::fencing::assignment::data::DataOrders;
use blixard_core::model::{ClusterState, DataChange, Quarantine};
use blixard_core::ports::copies::RepositoryAccess;
use blixard_core::schedule::backups::{self, BackupHealth};
use blixard_core::schedule::upkeep;
use blixard_core::time::UnixMillis;
use blixard_model::codec::HasBacking;
use blixard_model::definition::Schedule;
use blixard_model::{FailureReason, SnapshotName, VmId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::ConvertError;
use super::status::{backup_health_to, snapshot_reason_to};
use crate::v1;

/// Encodes a record for a field that holds JSON.
pub fn encode_json(field: &'static str, value: &impl Serialize) -> Result<String, ConvertError> {
    serde_json::to_string(value).map_err(|error| ConvertError::of(field, &error))
}

/// Decodes a field that holds JSON.
pub fn decode_json<T: DeserializeOwned>(field: &'static str, json: &str) -> Result<T, ConvertError> {
    // Checkpoints are read from bytes too, so each type's parser is compiled once.
    serde_json::from_slice(json.as_bytes()).map_err(|error| ConvertError::of(field, &error))
}

/// The JSON of a value, or no text for the default.
pub(super) fn json_to<T: Serialize + Default + PartialEq>(value: &T) -> String {
    // Serialisation cannot fail, because all map keys are strings.
    if *value == T::default() { String::new() } else { serde_json::to_string(value).unwrap_or_default() }
}

/// The reverse of [`json_to`].
pub(super) fn json_from<T: DeserializeOwned + Default>(
    field: &'static str,
    json: &str,
) -> Result<T, ConvertError> {
    if json.is_empty() { Ok(T::default()) } else { decode_json(field, json) }
}

/// Removes a failure's cause, and encodes it for a field of its own. Older nodes read only the text.
pub fn take_cause(failure: &mut FailureReason) -> Option<String> {
    serde_json::to_string(&failure.replace_cause(None)?).ok()
}

/// The reverse of [`take_cause`]. It ignores a cause that only a newer node knows.
pub fn restore_cause(failure: &mut FailureReason, cause: Option<&str>) {
    failure.replace_cause(cause.and_then(|json| decode_json("failure_cause", json).ok()));
}

/// Never fails, because rejecting a grant would cost the host its lease.
pub(super) fn orders_from(json: &str) -> DataOrders {
    json_from("data", json).unwrap_or_else(|_| DataOrders { is_unreadable: true, ..DataOrders::default() })
}

/// Encodes a repository and its secrets for a host.
pub fn encode_repository(access: RepositoryAccess) -> Result<v1::OpenRepository, ConvertError> {
    let repository = encode_json("repository", &access.repository.location())?;
    Ok(v1::OpenRepository {
        repository,
        password: access.password.into(),
        login: access.login.into(),
        vm_secrets: access.vm_secrets.into(),
    })
}

/// Decodes a repository and its secrets.
pub fn decode_repository(open: Option<v1::OpenRepository>) -> Result<RepositoryAccess, ConvertError> {
    let open = open.ok_or_else(|| ConvertError::missing("repository"))?;
    let repository = decode_json("repository", &open.repository)?;
    Ok(RepositoryAccess {
        repository,
        password: open.password.into(),
        login: open.login.into(),
        vm_secrets: open.vm_secrets.into(),
    })
}

/// Converts an operation to its client API form.
pub fn operation_view(state: &ClusterState, operation: &Operation) -> v1::Operation {
    let result = operation.end.as_ref().map(|end| &end.result);
    let status = match result {
        None => v1::OperationStatus::Running,
        Some(OperationResult::Succeeded) => v1::OperationStatus::Succeeded,
        Some(OperationResult::Failed(_)) => v1::OperationStatus::Failed,
        Some(OperationResult::Cancelled(_)) => v1::OperationStatus::Cancelled,
    };
    let wait = (state.fencing.quarantine == Quarantine::Waiting)
        .then_some("waiting until the leases from before the recovery have expired");
    let error = state.explained_error(operation);
    let warnings: Vec<_> =
        operation.warning.iter().cloned().chain(notes::omissions(state, operation)).collect();
    let mut view = v1::Operation {
        id: operation.id.0,
        vm: operation.vm.to_string(),
        status: status.into(),
        phase: phase_view(operation.phase).0.into(),
        committed: operation.is_committed(),
        node: operation.node.map_or_default(|node| state.name_of(node)),
        by: operation.by.map_or_default(|by| by.named(state)),
        started_at_ms: operation.started.0,
        ended_at_ms: operation.end.as_ref().map(|end| end.at.0),
        done_bytes: operation.progress.done_bytes,
        total_bytes: operation.progress.total_bytes,
        bytes_per_second: operation.progress.bytes_per_second,
        reason: result
            .map_or(error.as_deref().or(wait), OperationResult::reason)
            .unwrap_or_default()
            .to_owned(),
        warning: warnings.join("; "),
        volumes: operation.volumes.keys().map(ToString::to_string).collect(),
        temporary_vm: operation.clone_vm().map_or_default(ToString::to_string),
        ..v1::Operation::default()
    };
    match &operation.source {
        CopySource::Snapshot { name } => view.snapshot = name.to_string(),
        CopySource::Backup(backup) => {
            (view.repository, view.backup) = (backup.repository.to_string(), backup.id.clone());
        }
        CopySource::Running { .. } | CopySource::Stopped | CopySource::Export(_) => {}
    }
    let kind = match &operation.kind {
        OperationKind::Snapshot { name } => {
            view.snapshot = name.to_string();
            v1::OperationKind::Snapshot
        }
        OperationKind::Rename(_) => v1::OperationKind::Rename,
        OperationKind::Export => v1::OperationKind::Export,
        OperationKind::Backup { repository, uploaded, .. } => {
            view.repository = repository.to_string();
            view.backup = uploaded.as_ref().map_or_default(|uploaded| uploaded.id.clone());
            view.added_bytes = uploaded.as_ref().map(|uploaded| uploaded.added_bytes);
            v1::OperationKind::Backup
        }
        OperationKind::Restore { kept, .. } => {
            view.kept_snapshot = kept.as_ref().map_or_default(ToString::to_string);
            v1::OperationKind::Restore
        }
        OperationKind::Rehearsal { .. } if view.backup.is_empty() => v1::OperationKind::Rehearsal,
        OperationKind::Rehearsal { .. } => v1::OperationKind::Verification,
        OperationKind::Move(moved) => {
            (view.from_node, view.to_node) = (state.name_of(moved.from), state.name_of(moved.to));
            view.set_method(match moved.method {
                MoveMethod::Live => v1::MoveMethod::Live,
                MoveMethod::Offline if !operation.volumes.is_empty() => v1::MoveMethod::Offline,
                MoveMethod::Restart | MoveMethod::Offline => v1::MoveMethod::Restart,
            });
            view.hypervisor_downtime_ms = moved.downtime_ms;
            v1::OperationKind::Move
        }
        OperationKind::Relocation { from } => {
            (view.from_node, view.to_node) = (state.name_of(*from), view.node.clone());
            view.set_method(v1::MoveMethod::Restart);
            v1::OperationKind::Move
        }
    };
    v1::Operation { kind: kind.into(), ..view }
}

const fn phase_view(phase: OperationPhase) -> (v1::OperationPhase, &'static str) {
    match phase {
        OperationPhase::Stopping => (v1::OperationPhase::Stopping, "stopping"),
        OperationPhase::Copying => (v1::OperationPhase::Copying, "copying"),
        OperationPhase::Uploading => (v1::OperationPhase::Uploading, "uploading"),
        OperationPhase::Sending => (v1::OperationPhase::Sending, "sending"),
        OperationPhase::Installing => (v1::OperationPhase::Installing, "installing"),
        OperationPhase::Booting => (v1::OperationPhase::Booting, "booting"),
        OperationPhase::Removing => (v1::OperationPhase::Removing, "removing"),
        OperationPhase::Preparing => (v1::OperationPhase::Preparing, "preparing"),
        OperationPhase::Fetching => (v1::OperationPhase::Fetching, "fetching"),
        OperationPhase::Starting => (v1::OperationPhase::Starting, "starting"),
        OperationPhase::Verifying => (v1::OperationPhase::Verifying, "verifying"),
        OperationPhase::Migrating => (v1::OperationPhase::Migrating, "migrating"),
        OperationPhase::Switching => (v1::OperationPhase::Switching, "switching"),
        OperationPhase::Comparing => (v1::OperationPhase::Comparing, "comparing"),
    }
}

/// Converts a snapshot to its client API form.
pub fn snapshot_view(
    state: &ClusterState,
    vm: &VmId,
    name: &SnapshotName,
    snapshot: &Snapshot,
) -> v1::Snapshot {
    let shares = snapshot.volumes.iter().filter(|(_, volume)| volume.backing().is_directory());
    let identities = snapshot.identities.iter().map(|(volume, data)| (volume.to_string(), data.to_string()));
    v1::Snapshot {
        vm: vm.to_string(),
        name: name.to_string(),
        node: state.name_of(snapshot.node),
        taken_at_ms: snapshot.taken.0,
        generation: snapshot.generation.map(|generation| generation.0),
        volumes: snapshot.volumes.keys().map(ToString::to_string).collect(),
        size_mib: snapshot.size_mib(),
        shares: shares.map(|(volume, _)| volume.to_string()).collect(),
        reason: snapshot_reason_to(snapshot.reason).into(),
        by: snapshot.by.map_or_default(|by| by.named(state)),
        deleting: snapshot.deleting,
        data: identities.collect(),
        cluster: state.identity.map_or_default(|identity| identity.cluster.to_string()),
    }
}

/// The status of a VM's backups, or without `vm` of the cluster's own. `None` if there are none.
pub fn backup_status_view(
    state: &ClusterState,
    vm: Option<&VmId>,
    now: UnixMillis,
) -> Option<v1::BackupStatus> {
    let Some(vm) = vm else {
        let cluster_backup = state.data.policy.cluster.as_ref()?;
        let health = backups::cluster_health(state, now)?;
        let view = status_view(Some(&cluster_backup.schedule), &state.data.cluster_backup, health, now);
        return Some(v1::BackupStatus { repository: cluster_backup.repository.url.clone(), ..view });
    };
    let protected = state.data.protected.get(vm)?;
    let backup = protected.settings.backup.as_ref()?;
    let view =
        status_view(backup.schedule.as_ref(), &protected.backups, backups::health_of(state, vm, now)?, now);
    let error = upkeep::status_of(state, vm).and_then(|found| found.retention.as_ref()?.error.clone());
    let unprotected =
        if view.health() == v1::BackupHealth::Unprotected { state.unprotected(vm) } else { None };
    let error = unprotected.map(|cause| cause.to_string()).or(error);
    let reason = if view.reason.is_empty() { error.unwrap_or_default() } else { view.reason };
    let only_on = protected.backups.local.map_or_default(|local| state.name_of(local.node));
    let checks = Some(checks_view(state, vm, &protected.backups));
    Some(v1::BackupStatus {
        reason,
        checks,
        only_on,
        vm: vm.to_string(),
        repository: backup.to.to_string(),
        ..view
    })
}

fn checks_view(state: &ClusterState, vm: &VmId, backups: &BackupStatus) -> v1::backup_checks::Entry {
    let check = upkeep::status_of(state, vm).and_then(|status| status.check.as_ref());
    let error = check.into_iter().chain(&backups.verification).find_map(|last| last.error.clone());
    v1::backup_checks::Entry {
        verified_at_ms: backups.verified.last().map(|(_, at)| at.0),
        checked_at_ms: check.filter(|last| last.error.is_none()).map(|last| last.at.0),
        reason: error.unwrap_or_default(),
    }
}

fn status_view(
    schedule: Option<&Schedule>,
    status: &BackupStatus,
    health: BackupHealth,
    now: UnixMillis,
) -> v1::BackupStatus {
    let failure = status.failure.as_ref().map(|failure| &failure.reason);
    v1::BackupStatus {
        cron: schedule.map_or_default(|schedule| schedule.cron.clone()),
        time_zone: schedule.map_or_default(|schedule| schedule.time_zone.clone()),
        health: backup_health_to(health).into(),
        last_at_ms: status.last.map(|at| at.0),
        next_at_ms: schedule.and_then(|schedule| backups::next_due(schedule, status, now)).map(|at| at.0),
        reason: failure.or(status.retention_error.as_ref()).cloned().unwrap_or_default(),
        ..v1::BackupStatus::default()
    }
}

/// The kind and the detail of an event.
pub(super) fn change_view(change: &DataChange) -> (&'static str, String) {
    match change {
        DataChange::OperationBegun { operation, kind } => ("operation-begun", format!("{kind} {operation}")),
        DataChange::OperationPhase { operation, phase } => {
            ("operation-phase-reached", format!("operation {operation}: {}", phase_view(*phase).1))
        }
        DataChange::OperationEnded { operation, kind, result } => match result {
            OperationResult::Succeeded => ("operation-succeeded", format!("{kind} {operation}")),
            OperationResult::Failed(reason) => ("operation-failed", format!("{kind} {operation}: {reason}")),
            OperationResult::Cancelled(reason) => {
                ("operation-cancelled", format!("{kind} {operation}: {reason}"))
            }
        },
        DataChange::SnapshotDeletionRequested { name } => ("snapshot-deletion-requested", name.to_string()),
        DataChange::SnapshotDeleted { name } => ("snapshot-deleted", name.to_string()),
        DataChange::ProtectionSet => ("protection-set", String::new()),
        DataChange::BackupFailed { reason } => ("backup-failed", reason.clone()),
        DataChange::Renamed { from, to } => ("renamed", format!("the data of {from} now belongs to {to}")),
        DataChange::Pinned { directories } => {
            ("pinned", format!("it stays on its host, because it has data in {}", directories.join(", ")))
        }
        DataChange::Unpinned => ("unpinned", "it leaves the files of its shares behind".to_owned()),
        DataChange::Held => ("data-in-doubt", "it waits for a decision; see `blixard vm explain`".to_owned()),
        DataChange::Chosen => ("data-chosen", String::new()),
        DataChange::Grown { volume, size_mib } => ("volume-grown", format!("{volume} has {size_mib} MiB")),
        DataChange::Found { volume } => ("volume-found", volume.to_string()),
        DataChange::Imported { volume } => ("volume-imported", volume.to_string()),
        DataChange::Warning { text } => ("data-warning", text.clone()),
        DataChange::TrialEnded => ("trial-ended", String::new()),
    }
}
