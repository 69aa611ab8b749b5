//! The preview of a rollback, and the changes that a rollback cannot undo.
//!
//! The preview runs `apply` on a copy of the state, so it changes and rejects exactly what the rollback would.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use blixard_types::text::count;
use blixard_types::{RequestId, VmId};

use crate::model::command::{Command, Envelope, RolloutCommand};
use crate::model::rejection::Rejection;
use crate::model::{ClusterState, Deletion, Deployment, DeploymentKind, EventKind, Principal};
use crate::time::UnixMillis;

/// Returns the record that a rollback would create now. `state` is a copy that is discarded. Fails with the rejection
/// that the rollback would get.
pub fn preview(
    mut state: ClusterState,
    to: Option<u64>,
    by: Option<Principal>,
    request: RequestId,
    at: UnixMillis,
) -> Result<Option<Deployment>, Rejection> {
    let mut position = state.applied;
    position.index += 1;
    let command = Command::Rollout(RolloutCommand::Rollback { to });
    state.apply(&Envelope { request, at, by, command }, position)?;
    Ok(state.rollouts.deployments.pop_last().map(|(_, record)| record))
}

/// The deployments that a rollback undoes: those of one flake, from number `from` on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Undone {
    pub from: u64,
    /// The value of `--to`.
    pub to: Option<u64>,
}

/// A change that a rollback leaves as it is.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum NotRestored {
    Deleted(VmId),
    Replicas {
        group: VmId,
        now: usize,
        before: usize,
    },
    Added(VmId),
    AddedGroup(VmId),
    /// A task without a schedule, which would run again if its generation changed.
    Task(VmId),
}

impl NotRestored {
    /// The VM or group.
    #[must_use]
    pub const fn vm(&self) -> &VmId {
        match self {
            Self::Deleted(vm)
            | Self::Added(vm)
            | Self::AddedGroup(vm)
            | Self::Task(vm)
            | Self::Replicas { group: vm, .. } => vm,
        }
    }
}

impl fmt::Display for NotRestored {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deleted(vm) => write!(out, "{vm} was deleted, and is not created again"),
            Self::Replicas { group, now, before: previous } => {
                write!(out, "{group} keeps {} instead of {previous}", count(*now, "replica"))
            }
            Self::Added(vm) => write!(out, "{vm} was added, and is not deleted"),
            Self::AddedGroup(group) => write!(out, "the group {group} was added, and is not deleted"),
            Self::Task(vm) => write!(out, "the task {vm} keeps its generation, and does not run again"),
        }
    }
}

impl Undone {
    /// What a record undoes, if it is a rollback of a flake.
    #[must_use]
    pub const fn by(record: &Deployment) -> Option<Self> {
        match record.kind {
            DeploymentKind::Rollback { from, to } => Some(Self { from, to }),
            DeploymentKind::Deploy
            | DeploymentKind::VmRollback
            | DeploymentKind::Secret { .. }
            | DeploymentKind::Scale => None,
        }
    }

    /// The deployment that is undone or, with `--to`, the one that is restored.
    #[must_use]
    pub fn named(self) -> u64 {
        self.to.unwrap_or(self.from)
    }

    /// All kept records of the flake, oldest first.
    fn of_flake(self, state: &ClusterState) -> impl Iterator<Item = (u64, &Deployment)> {
        let records = &state.rollouts.deployments;
        let named = records.get(&self.named());
        let related = records
            .iter()
            .filter(move |(_, record)| named.is_some_and(|named| state.is_same_flake(record, named)));
        related.map(|(number, record)| (*number, record))
    }

    /// The undone records, oldest first.
    pub fn records(self, state: &ClusterState) -> impl Iterator<Item = (u64, &Deployment)> {
        self.of_flake(state).filter(move |(number, _)| *number >= self.from)
    }

    /// For each VM that has changed since, whether it existed before the undone deployments.
    fn existed(self, state: &ClusterState) -> BTreeMap<&VmId, bool> {
        let mut existed = BTreeMap::new();
        for (_, record) in self.records(state) {
            let changed = record.steps.iter().map(|(id, step)| (id, step.before.is_some()));
            for (id, was_there) in changed.chain(record.removed.iter().map(|id| (id, true))) {
                existed.entry(id).or_insert(was_there);
            }
        }
        let (deleted, mut earlier) = (self.deleted_since(state), BTreeMap::new());
        for (number, record) in self.of_flake(state).filter(|(number, _)| *number < self.from) {
            for (id, step) in &record.steps {
                earlier.insert(id, deleted.contains(id) || step.deleted && Some(number) == self.to);
            }
            earlier.extend(record.removed.iter().map(|id| (id, false)));
        }
        for (id, _) in earlier.into_iter().filter(|(_, is_deleted)| *is_deleted) {
            existed.entry(id).or_insert(true);
        }
        existed
    }

    /// The VMs whose deletion began after the restored state. No record lists the VMs that `--prune` or `vm delete`
    /// removed, but the events have the recent ones.
    fn deleted_since(self, state: &ClusterState) -> BTreeSet<&VmId> {
        let (mut requested, mut deleted) = (BTreeSet::new(), BTreeSet::new());
        let Some(named) = state.rollouts.deployments.get(&self.named()) else { return deleted };
        // The restored deployment prunes after its commit, and those deletions belong to it.
        let ended = self.to.and(named.end).map(|end| end.at);
        for event in state.events.iter() {
            let vm = match &event.kind {
                EventKind::DeletionRequested { vm } if requested.insert(vm) => vm,
                EventKind::Deleted { vm } if !requested.remove(vm) => vm,
                _ => continue,
            };
            if event.revision > named.revision && Some(event.at) >= ended {
                deleted.insert(vm);
            }
        }
        deleted
    }

    /// The changes since the restored state that a rollback cannot undo.
    #[must_use]
    pub fn not_restored(self, state: &ClusterState) -> Vec<NotRestored> {
        let mut left = BTreeSet::new();
        let mut scaled = BTreeMap::<VmId, Vec<NotRestored>>::new();
        for (id, existed) in self.existed(state) {
            let vm = state.vms.get(id).filter(|vm| vm.deletion == Deletion::Keep);
            let (change, group) = match (existed, vm) {
                (true, None) => (NotRestored::Deleted(id.clone()), former_group(state, id)),
                (false, Some(vm)) => (NotRestored::Added(id.clone()), vm.rollout.group.clone()),
                (true, Some(vm)) if state.runs_once(vm) => {
                    let first = self.records(state).find_map(|(_, record)| record.steps.get(id));
                    let has_changed = first.is_some_and(|step| step.before != Some(vm.target));
                    left.extend(has_changed.then(|| NotRestored::Task(id.clone())));
                    continue;
                }
                _ => continue,
            };
            match group {
                Some(group) => scaled.entry(group).or_default().push(change),
                None => left.extend([change]),
            }
        }
        for (group, changes) in scaled {
            let added = changes.iter().filter(|change| matches!(change, NotRestored::Added(_))).count();
            let now =
                state.replicas_of(&group).iter().filter(|(_, vm)| vm.deletion == Deletion::Keep).count();
            match (now + changes.len() - added).saturating_sub(added) {
                0 => left.extend([NotRestored::AddedGroup(group)]),
                before if before == now => left.extend(changes),
                before => left.extend([NotRestored::Replicas { group, now, before }]),
            }
        }
        left.into_iter().collect()
    }
}

/// The existing group of which a deleted VM was a replica, judging by its name.
fn former_group(state: &ClusterState, id: &VmId) -> Option<VmId> {
    let (name, index) = id.name().as_str().rsplit_once('-')?;
    let group = VmId::new(id.tenant().clone(), name.parse().ok()?).ok()?;
    (index.parse::<u32>().is_ok() && !state.replicas_of(&group).is_empty()).then_some(group)
}
