//! Which scheduled backups are due, and which are overdue.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::definition::Schedule;
use blixard_model::{NodeId, VmId};

use super::cron::DueTimes;
use crate::data::state::{BackupStatus, OperationKind};
use crate::model::ClusterState;
use crate::model::command::{DataCommand, OperationRequest};
use crate::model::rejection::{DataRejection, Rejection};
use crate::time::UnixMillis;

/// Delay before a failed backup is repeated, unless the schedule has an earlier due time.
pub(super) const RETRY_MS: u64 = 15 * 60_000;
/// How late a backup may be before it is a problem.
const GRACE_MS: u64 = 3_600_000;
/// A scheduled backup waits while its host has this many operations.
const OPERATIONS_PER_HOST: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupHealth {
    /// No backup has been due yet.
    Waiting,
    Current,
    /// The latest attempt has failed.
    Failed,
    Overdue,
    /// The last backup is on time, but would be lost with the volumes, or cannot be reached.
    Unprotected,
}

/// The first due time that no backup covers. If the age of the last backup is unknown, the next is due at once.
pub fn next_due(schedule: &Schedule, status: &BackupStatus, now: UnixMillis) -> Option<UnixMillis> {
    let times = DueTimes::parse(schedule).ok()?;
    let last = status.last.unwrap_or(status.since);
    if last.is_future(now) {
        return Some(now);
    }
    times.after(if status.since.is_future(now) { last } else { last.max(status.since) })
}

/// Whether a scheduled job that last ran at `last` must run again.
pub(super) fn is_due_again(schedule: &Schedule, last: UnixMillis, now: UnixMillis) -> bool {
    last.is_future(now) || has_due_time(schedule, last, now)
}

pub(super) fn has_due_time(schedule: &Schedule, after: UnixMillis, until: UnixMillis) -> bool {
    DueTimes::parse(schedule).ok().and_then(|times| times.after(after)).is_some_and(|due| due <= until)
}

pub fn is_due(schedule: &Schedule, status: &BackupStatus, now: UnixMillis) -> bool {
    next_due(schedule, status, now).is_some_and(|due| due <= now)
        && status.failure.as_ref().is_none_or(|failure| {
            now.since(failure.at) >= RETRY_MS || is_due_again(schedule, failure.at, now)
        })
}

/// A backup that is in progress may take until the next due time.
pub fn health(
    schedule: Option<&Schedule>,
    status: &BackupStatus,
    is_running: bool,
    now: UnixMillis,
) -> BackupHealth {
    let is_late = |schedule| {
        next_due(schedule, status, now)
            .is_some_and(|due| now.since(due) > GRACE_MS && (!is_running || has_due_time(schedule, due, now)))
    };
    match status {
        BackupStatus { failure: Some(_), .. } => BackupHealth::Failed,
        _ if schedule.is_some_and(is_late) => BackupHealth::Overdue,
        BackupStatus { last: Some(last), .. } if schedule.is_some() && last.is_future(now) => {
            BackupHealth::Overdue
        }
        BackupStatus { last: Some(_), .. } => BackupHealth::Current,
        _ => BackupHealth::Waiting,
    }
}

/// `None` if the VM has no backups.
pub fn health_of(state: &ClusterState, id: &VmId, now: UnixMillis) -> Option<BackupHealth> {
    let protected = state.data.protected.get(id)?;
    let backup = protected.settings.backup.as_ref()?;
    let schedule = if state.volumes.contains_key(id) { backup.schedule.as_ref() } else { None };
    let is_running =
        state.data.operations.get(id).is_some_and(|open| matches!(open.kind, OperationKind::Backup { .. }));
    Some(match health(schedule, &protected.backups, is_running, now) {
        BackupHealth::Current if state.unprotected(id).is_some() => BackupHealth::Unprotected,
        health => health,
    })
}

/// `None` if the policy schedules no backup of the cluster.
pub fn cluster_health(state: &ClusterState, now: UnixMillis) -> Option<BackupHealth> {
    let backup = state.data.policy.cluster.as_ref()?;
    Some(health(Some(&backup.schedule), &state.data.cluster_backup, false, now))
}

/// The commands that begin the due backups of VMs, or record why they cannot begin. The longest wait comes first.
pub fn plan(state: &ClusterState, now: UnixMillis) -> Vec<DataCommand> {
    let mut busy: BTreeMap<Option<NodeId>, usize> = BTreeMap::new();
    for operation in state.data.operations.values() {
        *busy.entry(operation.node).or_default() += 1;
    }
    // The first backup creates its repository, and two hosts that did so at once would damage it.
    let succeeded = state.data.protected.iter().filter(|(_, protected)| protected.backups.last.is_some());
    let used: BTreeSet<_> = succeeded
        .filter_map(|(id, protected)| Some((id.tenant(), &protected.settings.backup.as_ref()?.to)))
        .collect();
    let in_use = state.data.operations.values().filter_map(|open| match &open.kind {
        OperationKind::Backup { repository, .. } => Some((open.vm.tenant().clone(), repository.clone())),
        _ => None,
    });
    let mut in_use: BTreeSet<_> = in_use.collect();
    let due = state.data.protected.iter().filter_map(|(id, protected)| {
        let backup = protected.settings.backup.as_ref()?;
        let attempted =
            protected.backups.failure.as_ref().map(|failure| failure.at).or(protected.backups.last);
        is_due(backup.schedule.as_ref()?, &protected.backups, now).then_some((attempted, id, &backup.to))
    });
    let mut due: Vec<_> = due.collect();
    due.sort();
    let command = |(_, id, repository): (_, &VmId, &blixard_model::RepositoryName)| {
        let request = OperationRequest::Backup { repository: repository.clone(), initializes: false };
        match state.plan_operation(id, &request) {
            Ok(operation) => {
                let count = busy.entry(operation.node).or_default();
                let may_begin = *count < OPERATIONS_PER_HOST
                    && (used.contains(&(id.tenant(), repository))
                        || in_use.insert((id.tenant().clone(), repository.clone())));
                *count += usize::from(may_begin);
                may_begin.then(|| DataCommand::Begin { vm: id.clone(), request })
            }
            // `NotLive` concerns only a task here, which ends by itself.
            Err(
                Rejection::BeingDeleted { .. }
                | Rejection::Data(
                    DataRejection::Busy { .. }
                    | DataRejection::Changing { .. }
                    | DataRejection::OnTrial { .. }
                    | DataRejection::Renaming { .. }
                    | DataRejection::NoVolumes { .. }
                    | DataRejection::NotLive { .. },
                ),
            ) => None,
            Err(rejection) => Some(DataCommand::MissBackup { vm: id.clone(), reason: rejection.to_string() }),
        }
    };
    due.into_iter().filter_map(command).collect()
}

/// The VM whose verification has waited longest, with its repository and its host. That host has no other operation.
pub fn due_verification(
    state: &ClusterState,
    now: UnixMillis,
) -> Option<(VmId, blixard_model::RepositoryName, NodeId)> {
    let due = state.data.settings.iter().filter_map(|(id, settings)| {
        let schedule = settings.verify.as_ref()?;
        let protected = state.data.protected.get(id).filter(|protected| protected.backups.last.is_some())?;
        let backup = protected.settings.backup.as_ref()?;
        let last = protected.backups.verification.as_ref().map_or(protected.backups.since, |last| last.at);
        is_due_again(schedule, last, now).then_some(())?;
        let (node, _) = state.created_images(id, |_| true).ok()?;
        let is_free = state.check_idle(id).is_ok()
            && state.data_host(id, node).is_ok()
            && state.data.operations.values().all(|open| open.node != Some(node))
            && !backup.schedule.as_ref().is_some_and(|schedule| is_due(schedule, &protected.backups, now));
        is_free.then(|| (last, (id.clone(), backup.to.clone(), node)))
    });
    due.min().map(|(_, found)| found)
}
