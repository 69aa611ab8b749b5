//! When a repository's retention and its check are due.

use std::collections::BTreeMap;

use blixard_model::{NodeId, RepositoryName, VmId};

use super::backups::{RETRY_MS, has_due_time, is_due, is_due_again};
use crate::data::state::{Backend, Operation, Protected, Repository, Upkeep, UpkeepTask};
use crate::model::ClusterState;
use crate::model::command::OperationRequest;
use crate::time::UnixMillis;

/// Retention locks the repository, so it leaves this much time for a following command.
const QUIET_MS: u64 = 3000;
const DAY_MS: u64 = 24 * 3_600_000;

/// A repository that has backups. A directory counts once for each host, because it may differ between them.
#[derive(Debug)]
pub struct UsedRepository<'a> {
    state: &'a ClusterState,
    /// See [`crate::data::state::Data::upkeep`].
    pub key: String,
    pub name: &'a RepositoryName,
    pub repository: &'a Repository,
    /// The first of `vms`.
    pub vm: &'a VmId,
    vms: Vec<(&'a VmId, &'a Protected)>,
}

fn host_of(state: &ClusterState, vm: &VmId) -> Option<NodeId> {
    state.volumes_of(vm).next().map(|(_, volume)| volume.node)
}

pub fn key_of(repository: &Repository, node: NodeId) -> String {
    if repository.backend() == Backend::Directory {
        format!("{} {node}", repository.url)
    } else {
        repository.url.clone()
    }
}

fn used_by<'a>(state: &'a ClusterState, vm: &'a VmId) -> Option<UsedRepository<'a>> {
    let protected = state.data.protected.get(vm).filter(|protected| protected.backups.last.is_some())?;
    let name = &protected.settings.backup.as_ref()?.to;
    let repository = state.data.policy.repository(vm.tenant(), name)?;
    Some(UsedRepository {
        state,
        key: key_of(repository, host_of(state, vm)?),
        name,
        repository,
        vm,
        vms: Vec::new(),
    })
}

pub fn used(state: &ClusterState) -> impl Iterator<Item = UsedRepository<'_>> {
    let mut all = BTreeMap::new();
    for (vm, protected) in &state.data.protected {
        if let Some(used) = used_by(state, vm) {
            all.entry(used.key.clone()).or_insert(used).vms.push((vm, protected));
        }
    }
    all.into_values()
}

pub fn status_of<'a>(state: &'a ClusterState, vm: &VmId) -> Option<&'a Upkeep> {
    state.data.upkeep.get(&used_by(state, vm)?.key)
}

/// The part of the data that the next check reads, counted from 1. A part that has failed is read again.
pub fn next_part(repository: &Repository, status: Option<&Upkeep>) -> u32 {
    status.map_or(0, |upkeep| upkeep.checks) % repository.check.parts.max(1) + 1
}

/// A check that has failed is repeated after a day.
pub fn is_check_due(
    repository: &Repository,
    status: Option<&Upkeep>,
    since: UnixMillis,
    now: UnixMillis,
) -> bool {
    let last = status.and_then(|upkeep| upkeep.check.as_ref());
    repository.check.schedule.as_ref().is_some_and(|schedule| {
        is_due_again(schedule, last.map_or(since, |last| last.at), now)
            || last.is_some_and(|last| last.error.is_some() && now.since(last.at) >= DAY_MS)
    })
}

impl UsedRepository<'_> {
    pub fn status(&self) -> Option<&Upkeep> {
        self.state.data.upkeep.get(&self.key)
    }

    /// A host that has the repository's password anyway.
    pub fn host(&self) -> Option<NodeId> {
        let usable = |vm| host_of(self.state, vm).filter(|&node| self.state.data_host(vm, node).is_ok());
        self.vms.iter().filter_map(|(vm, _)| usable(vm)).min()
    }

    /// Retention has covered the backups up to this time.
    fn retained(&self, now: UnixMillis) -> UnixMillis {
        self.status().map(|status| status.retained).filter(|at| !at.is_future(now)).unwrap_or_default()
    }

    /// The VMs with `keep` whose newest backup retention has not covered.
    pub fn unretained(&self, now: UnixMillis) -> impl Iterator<Item = (&VmId, &Protected)> {
        let retained = self.retained(now);
        self.vms.iter().copied().filter(move |(_, protected)| {
            protected.backups.last.is_some_and(|last| last >= retained && !last.is_future(now))
                && protected.settings.backup.iter().any(|backup| backup.keep.rules().next().is_some())
        })
    }

    fn is_used_by(&self, operation: &Operation) -> bool {
        let used = operation
            .repository_in_use()
            .and_then(|name| self.state.data.policy.repository(operation.vm.tenant(), name));
        used.is_some_and(|used| used.url == self.repository.url)
    }

    /// Whether no operation uses the repository, has just used it, or is about to.
    pub fn is_idle(&self, now: UnixMillis) -> bool {
        let is_recent = |operation: &&Operation| {
            operation.end.as_ref().is_none_or(|end| now.0.abs_diff(end.at.0) < QUIET_MS)
        };
        let request = OperationRequest::Backup { repository: self.name.clone(), initializes: false };
        let is_next = |(vm, protected): &(&VmId, &Protected)| {
            let schedule = protected.settings.backup.as_ref().and_then(|backup| backup.schedule.as_ref());
            schedule.is_some_and(|schedule| is_due(schedule, &protected.backups, now))
                && self.state.plan_operation(vm, &request).is_ok()
        };
        !self.state.data.all_operations().take_while(is_recent).any(|operation| self.is_used_by(operation))
            && !self.vms.iter().any(is_next)
    }

    /// Whether a backup has waited for its retention for more than two days.
    pub fn is_retention_overdue(&self, now: UnixMillis) -> bool {
        let retained = self.retained(now);
        let limit = UnixMillis(now.0.saturating_sub(2 * DAY_MS));
        self.unretained(now).any(|(_, protected)| {
            let schedule = protected.settings.backup.as_ref().and_then(|backup| backup.schedule.as_ref());
            protected.backups.last < Some(limit)
                || schedule.is_some_and(|schedule| {
                    has_due_time(schedule, retained.max(protected.backups.since), limit)
                })
        })
    }

    pub fn due(&self, now: UnixMillis) -> Option<UpkeepTask> {
        let last = self.status().and_then(|upkeep| upkeep.retention.as_ref());
        let may_repeat = |protected: &Protected| {
            last.is_none_or(|last| {
                protected.backups.last >= Some(last.at) || !last.at.is_recent(now, RETRY_MS)
            })
        };
        if self.unretained(now).any(|(_, protected)| may_repeat(protected)) && self.is_idle(now) {
            return Some(UpkeepTask::Retention);
        }
        let since = self.vms.iter().map(|(_, protected)| protected.backups.since).min()?;
        is_check_due(self.repository, self.status(), since, now).then_some(UpkeepTask::Check)
    }
}
