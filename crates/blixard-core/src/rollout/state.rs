//! Replica groups, their unavailability budget, and the index of deployment records.
//!
//! A replica is an ordinary VM that names its group. A *workload* is what one flake attribute defines: a group, or a VM
//! that is in none. Rollout settings and `update.after` refer to workloads.

pub(crate) mod deployment;
pub(crate) mod handover;
pub(crate) mod surge;

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::settings::{OnFailure, Rollout};
use blixard_model::{GenerationNumber, VmId};
use serde::{Deserialize, Serialize};

use crate::model::{
    ClusterState, Deletion, Deployment, Generation, Handover, HealthStatus, Phase, Presence, Run, Step,
    StepPhase, Surge, Unplaced, Vm,
};
use crate::time::UnixMillis;

/// The replicated state of rollouts. Set only from state machine version 9.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Rollouts {
    /// The replicas and the update rules in force, for each workload that has any.
    pub settings: BTreeMap<VmId, Rollout>,
    /// The recent deployments by number. Numbers start at 1.
    pub deployments: BTreeMap<u64, Deployment>,
    /// The highest number of a record that was dropped.
    pub forgotten: u64,
    /// The replicas that have left DNS and their published ports, and since when. Their hosts keep them running until
    /// the entry is removed, so that requests in progress can finish.
    pub withdrawn: BTreeMap<VmId, UnixMillis>,
    /// The VMs that have a second instance. This and the following are set only from state machine version 10.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub surges: BTreeMap<VmId, Surge>,
    /// The VMs that hosts know by the name of their second instance.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub swapped: BTreeSet<VmId>,
    /// The groups that were scaled since their last deployment.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub scaled: BTreeSet<VmId>,
    /// The deployment that prunes each VM if it succeeds. This and the next are set only from state machine version 11.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pruned: BTreeMap<VmId, u64>,
    /// By the name of the old VM.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub handovers: BTreeMap<VmId, Handover>,
}

/// The part of a VM's record that rollouts use. Set only from state machine version 9.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct VmRollout {
    /// The group of which the VM is a replica.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<VmId>,
    /// Whether the VM is new and must not start: its turn has not come, or its deployment was reverted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub held: bool,
    /// Whether a change of `replicas` removes the VM. From version 10, the VM is first [retiring](Vm::is_retiring).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub surplus: bool,
    /// The number of the latest deployment with a step for the VM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deployment: Option<u64>,
    /// For the second instance of a replica: the group over whose hosts it is spread.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub beside: Option<VmId>,
}

/// What a rollout did to a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutChange {
    /// The VM has a step that waits for its turn.
    Queued,
    Withdrawn,
    WithdrawalEnded,
    /// The VM's turn has come.
    Started,
    GroupChanged,
    /// The VM's second instance has become its only one that serves.
    TookOver,
    /// The VM has one instance again.
    SurgeEnded,
    /// `vm scale` has started or stopped the replica.
    Scaled,
    /// The VM stops for its successors.
    GaveWay,
    /// The VM stays, because the deployment that would have removed it has not succeeded.
    Kept,
}

impl RolloutChange {
    /// The kind of the event in the API.
    pub const fn event_name(self) -> &'static str {
        match self {
            Self::Queued => "update-queued",
            Self::Withdrawn => "withdrawn",
            Self::WithdrawalEnded => "withdrawal-ended",
            Self::Started => "update-started",
            Self::GroupChanged => "group-changed",
            Self::TookOver => "instance-replaced",
            Self::SurgeEnded => "surge-ended",
            Self::Scaled => "scaled",
            Self::GaveWay => "stopped-for-successor",
            Self::Kept => "not-pruned",
        }
    }
}

impl Rollouts {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Vm {
    /// Whether a deployment in progress deletes the VM if it succeeds. Until then, the VM serves as before.
    pub fn is_retiring(&self) -> bool {
        self.rollout.surplus && self.deletion == Deletion::Keep
    }
}

impl VmRollout {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The replicas of a group that should run, counted against its unavailability budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budget {
    /// The group's `update.maxParallel`.
    pub limit: usize,
    pub serving: usize,
    /// Replicas that do not serve, apart from the offline ones.
    pub unavailable: usize,
    /// Replicas that wait for an offline host. They may wait indefinitely, so they do not use the budget.
    pub offline: usize,
}

impl Budget {
    /// Counts one more serving replica as stopped, if the budget allows it.
    pub fn take(&mut self) -> bool {
        // Offline replicas must not lead to an outage that the limit would otherwise prevent.
        let is_last = self.serving <= 1 && self.unavailable + self.offline >= self.limit;
        let is_allowed = self.unavailable < self.limit && !is_last;
        if is_allowed {
            (self.serving, self.unavailable) = (self.serving.saturating_sub(1), self.unavailable + 1);
        }
        is_allowed
    }
}

/// Tracks the budgets of all groups while several stops are planned together.
#[derive(Debug, Default)]
pub struct Budgets(BTreeMap<VmId, Budget>);

impl Budgets {
    /// Whether the VM may be stopped now. If so, it is counted as stopped.
    pub fn take(&mut self, state: &ClusterState, id: &VmId) -> bool {
        let vm = state.vms.get(id).filter(|vm| state.serves(id, vm));
        let Some(group) = vm.and_then(|vm| vm.rollout.group.as_ref()) else { return true };
        self.0.entry(group.clone()).or_insert_with(|| state.budget(group)).take()
    }
}

impl ClusterState {
    /// The VM's group, or the VM itself if it is not a replica.
    pub fn workload_of<'a>(&'a self, id: &'a VmId) -> &'a VmId {
        self.vms.get(id).and_then(|vm| vm.rollout.group.as_ref()).unwrap_or(id)
    }

    /// The replicas of a group in the order of their indexes, without those that scaling has removed. Empty if no group
    /// has this name.
    pub fn replicas_of(&self, group: &VmId) -> Vec<(&VmId, &Vm)> {
        let count = self.rollouts.settings.get(group).and_then(|settings| settings.replicas).unwrap_or(0);
        let replicas = (0..count).filter_map(|index| self.vms.get_key_value(&group.replica(index).ok()?));
        replicas.filter(|(_, vm)| vm.rollout.group.as_ref() == Some(group)).collect()
    }

    /// The replicas of the group with this name, or else the VM with this name.
    pub fn members_of(&self, workload: &VmId) -> Vec<(&VmId, &Vm)> {
        let replicas = self.replicas_of(workload);
        if replicas.is_empty() { self.vms.get_key_value(workload).into_iter().collect() } else { replicas }
    }

    /// Whether a replica may receive requests: it is healthy, and is not about to stop.
    pub fn serves(&self, id: &VmId, vm: &Vm) -> bool {
        self.is_up(vm) && !self.rollouts.withdrawn.contains_key(id)
    }

    /// Whether the VM's target generation is healthy on a host that is online and should keep running it.
    pub fn runs_healthy(&self, vm: &Vm) -> bool {
        let Run::Placed { phase: Phase::Running { generation, health }, .. } = &vm.run else { return false };
        *generation == vm.target
            && *health == HealthStatus::Healthy
            && !vm.is_switching()
            && vm.should_keep_placement()
            && !self.is_offline(vm)
    }

    /// Whether clients may be using the VM through DNS or a published port.
    pub(crate) fn has_clients(&self, id: &VmId, vm: &Vm) -> bool {
        self.is_up(vm) && self.address_in_use(id).is_some()
    }

    /// How long a new generation of the VM must stay healthy before it counts as updated.
    pub(crate) fn min_healthy(&self, id: &VmId) -> u64 {
        self.rollouts.settings.get(self.workload_of(id)).map_or(0, Rollout::min_healthy)
    }

    /// Whether the VM is on a lost host, or has not found another one since.
    pub fn is_offline(&self, vm: &Vm) -> bool {
        match &vm.run {
            Run::Placed { node, .. } => {
                self.nodes.get(node).is_none_or(|node| node.presence != Presence::Present)
            }
            Run::Unplaced { why } => matches!(why, Unplaced::Lost { .. }),
        }
    }

    /// The unavailability budget of a group, which rollouts, drains and rebalancing share.
    pub fn budget(&self, group: &VmId) -> Budget {
        let limit = self.rollouts.settings.get(group).map_or(1, |settings| settings.max_parallel) as usize;
        let mut budget = Budget { limit, serving: 0, unavailable: 0, offline: 0 };
        for (id, vm) in self.replicas_of(group).into_iter().filter(|(_, vm)| vm.wanted()) {
            match (self.serves(id, vm), self.is_offline(vm)) {
                (true, _) => budget.serving += 1,
                (false, true) => budget.offline += 1,
                (false, false) => budget.unavailable += 1,
            }
        }
        // A retiring replica counts only while the cluster replaces it. One that has failed must not prevent its removal.
        let retiring = self
            .vms_of_workload(group)
            .filter(|(_, vm)| vm.is_retiring() && vm.wanted() && !self.is_offline(vm));
        let is_replaced = |id: &VmId, vm: &Vm| {
            let has_begun =
                self.open_step(id).is_some_and(|step| matches!(step.phase, StepPhase::Started { .. }));
            has_begun || vm.moves_from.is_some() || self.rollouts.withdrawn.contains_key(id)
        };
        budget.unavailable += retiring.filter(|(id, vm)| !self.serves(id, vm) && is_replaced(id, vm)).count();
        budget
    }

    /// The VM's latest deployment with its number, and the VM's step in it.
    pub fn latest_step(&self, id: &VmId) -> Option<(u64, &Deployment, &Step)> {
        let number = self.vms.get(id)?.rollout.deployment?;
        let deployment = self.rollouts.deployments.get(&number)?;
        Some((number, deployment, deployment.steps.get(id)?))
    }

    /// The generation to which a deployment in progress would revert the VM. `None` for a VM without rollout settings,
    /// unless the deployment reverts all VMs: such a VM has only its own automatic rollback.
    pub fn revert_point(&self, id: &VmId) -> Option<GenerationNumber> {
        let (_, deployment, step) = self.latest_step(id).filter(|(_, deployment, _)| deployment.is_open())?;
        let is_rolled = self.rollouts.settings.contains_key(self.workload_of(id));
        if is_rolled || deployment.on_failure == OnFailure::RevertAll { step.before } else { None }
    }

    /// The generation that the VM has once its step has ended.
    pub(crate) fn next_generation(&self, id: &VmId) -> Option<&Generation> {
        let vm = self.vms.get(id)?;
        let goal = self.open_step(id).filter(|step| self.is_pending(id, step)).and_then(Step::goal);
        vm.generations.get(&goal.unwrap_or(vm.target))
    }

    /// The VM's step in a deployment that is in progress.
    pub fn open_step(&self, id: &VmId) -> Option<&Step> {
        let (_, deployment, step) = self.latest_step(id)?;
        deployment.is_open().then_some(step)
    }
}
