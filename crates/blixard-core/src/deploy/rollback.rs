//! The preview of a rollback, and the changes that a rollback cannot undo.
//!
//! The preview runs `apply` on a copy of the state, so it changes and rejects exactly what the rollback would.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use blixard_model::text::count;
use blixard_model::{RequestId, VmId};

use super::notes::bypass_warning;
use super::spec_diff::{SpecChange, compare_definitions};
use crate::model::command::{Command, Envelope, RolloutCommand};
use crate::model::rejection::Rejection;
use crate::model::{ClusterState, Deletion, Deployment, DeploymentKind, EventKind, Principal, Vm};
use crate::rollout::rules::split_replica;
use crate::time::UnixMillis;

/// Returns the record that a rollback would create now, with what it would keep as its notes. `state` is a copy that is
/// discarded. Fails with the rejection that the rollback would get.
pub fn preview(
    mut state: ClusterState,
    command: RolloutCommand,
    by: Option<Principal>,
    request: RequestId,
    at: UnixMillis,
) -> Result<Option<Deployment>, Rejection> {
    let mut position = state.applied;
    position.index += 1;
    let command = Command::Rollout(command);
    state.apply(&Envelope { request, at, by, command }, position)?;
    let newest = state.rollouts.deployments.last_key_value();
    Ok(newest.map(|(number, record)| Deployment {
        notes: super::remainder::notes(&state, *number, record),
        ..record.clone()
    }))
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
    /// A rename from before state machine version 12, which has not kept the generations.
    Renamed {
        from: VmId,
        to: VmId,
    },
    /// The VM has volumes.
    Data(VmId),
    /// A secret of the VM has changed.
    Secrets(VmId),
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
    pub const fn vm(&self) -> &VmId {
        match self {
            Self::Deleted(vm)
            | Self::Added(vm)
            | Self::Renamed { to: vm, .. }
            | Self::Data(vm)
            | Self::Secrets(vm)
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
            Self::Renamed { from, to } => {
                write!(out, "{from} was renamed to {to}, and keeps that name and its data")
            }
            Self::Data(vm) => write!(out, "the volumes of {vm} keep their data and their size"),
            Self::Secrets(vm) => write!(out, "{vm} keeps the current values of its secrets"),
            Self::Added(vm) => write!(out, "{vm} was added, and is not deleted"),
            Self::AddedGroup(group) => write!(out, "the group {group} was added, and is not deleted"),
            Self::Task(vm) => write!(out, "the task {vm} keeps its generation, and does not run again"),
        }
    }
}

impl Undone {
    /// What a record undoes, if it is a rollback of a flake.
    pub const fn by(record: &Deployment) -> Option<Self> {
        let DeploymentKind::Rollback { from, to } = record.kind else { return None };
        Some(Self { from, to })
    }

    /// The deployment that is undone or, with `--to`, the one that is restored.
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
        let deleted = self.deleted_since(state);
        let mut earlier = BTreeMap::new();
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
        let mut requested = BTreeSet::new();
        let mut deleted = BTreeSet::new();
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
    pub fn not_restored(self, state: &ClusterState) -> Vec<NotRestored> {
        let mut left = BTreeSet::new();
        let mut scaled = BTreeMap::<VmId, Vec<NotRestored>>::new();
        let steps = self.records(state).flat_map(|(_, record)| &record.steps);
        let renames = steps
            .filter(|(_, step)| !step.reverts)
            .filter_map(|(id, step)| Some([id, &step.renamed.as_ref()?.from]));
        let mut renamed: BTreeSet<&VmId> = renames.flatten().collect();
        let existed = self.existed(state);
        for &from in existed.keys().filter(|id| !state.vms.contains_key(id)) {
            if let Some(to) =
                state.renamed_to(from).filter(|to| existed.get(to) == Some(&false) && !renamed.contains(from))
            {
                left.insert(NotRestored::Renamed { from: from.clone(), to: to.clone() });
                renamed.extend([from, to]);
            }
        }
        let stays = |vm: &Vm| vm.deletion == Deletion::Keep && !vm.rollout.held && state.runs_once(vm);
        let tasks =
            renamed.iter().filter(|id| !state.is_outgoing(id) && state.vms.get(**id).is_some_and(stays));
        left.extend(tasks.map(|&id| NotRestored::Task(id.clone())));
        for (id, existed) in existed.into_iter().filter(|(id, _)| !renamed.contains(id)) {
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

/// The keys that a rollback changes, each with its VM or group.
pub fn changes(state: &ClusterState, rollback: &Deployment) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for (id, step) in &rollback.steps {
        let id = step.renamed.as_ref().map_or(id, |renamed| &renamed.from);
        let Some(vm) = state.vms.get(id) else { continue };
        let definition = |number| {
            let generation = vm.generations.get(&number)?;
            Some((state.specs.get(&generation.spec)?, state.settings_of(generation)))
        };
        let Some((now, then)) = definition(vm.target).zip(definition(step.after)) else { continue };
        for SpecChange { key, before, after, .. } in compare_definitions(now, then) {
            lines.insert(format!("{}: {key}: {before} -> {after}", state.workload_of(id)));
        }
    }
    lines
}

/// The sign-ins that a rollback restores for guests with other interfaces.
pub fn warnings(state: &ClusterState, rollback: &Deployment) -> BTreeSet<(VmId, String)> {
    let mut warnings = BTreeSet::new();
    for (id, step) in &rollback.steps {
        let current = step.renamed.as_ref().map_or(id, |renamed| &renamed.from);
        let Some(generation) = state.vms.get(current).and_then(|vm| vm.generations.get(&step.after)) else {
            continue;
        };
        let Some(spec) = state.specs.get(&generation.spec) else { continue };
        if spec.interfaces.is_empty() && !spec.is_on_lan() {
            continue;
        }
        let routes = &state.settings_of(generation).data.http;
        for (name, port) in &spec.ports {
            if routes.get(name).is_some_and(|route| route.auth.is_some()) {
                warnings.insert((state.workload_of(id).clone(), bypass_warning(name, port.port)));
            }
        }
    }
    warnings
}

/// The data and the secrets that the VMs of a rollback keep.
pub fn untouched(state: &ClusterState, rollback: &Deployment) -> BTreeSet<NotRestored> {
    let mut left = BTreeSet::new();
    for (id, step) in rollback.steps.iter().filter(|(_, step)| !step.is_settings_only) {
        let id = step.renamed.as_ref().map_or(id, |renamed| &renamed.from);
        let Some(vm) = state.vms.get(id) else { continue };
        let workload = state.workload_of(id);
        if state.volumes.contains_key(id) && !state.data.trials.contains_key(id) {
            left.insert(NotRestored::Data(workload.clone()));
        }
        if vm.generations.range(step.after.next()..).any(|(_, generation)| generation.is_secret_change()) {
            left.insert(NotRestored::Secrets(workload.clone()));
        }
    }
    left
}

/// The existing group of which a deleted VM was a replica, judging by its name.
fn former_group(state: &ClusterState, id: &VmId) -> Option<VmId> {
    let (group, _) = split_replica(id)?;
    (!state.replicas_of(&group).is_empty()).then_some(group)
}
