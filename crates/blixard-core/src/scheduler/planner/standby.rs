//! Chooses the host for a VM's standby copy: the one that the VM would most likely move to if its host were lost.
//!
//! A chosen host is kept as long as it is eligible, because each change costs a transfer. The candidates are a few
//! eligible hosts that follow the VM's own in ID order. They are ranked as the scheduler would rank them, with the
//! memory reserved for other standby copies counted as used. This spreads the VMs of a failed host over many hosts.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use blixard_model::{Epoch, NodeId, VmId};

use super::{Planner, score};
use crate::model::{ClosurePresence, ClusterState, Phase, Run, Vm};
use crate::scheduler::choose::{Rank, Standing, comes_close};
use crate::scheduler::filter;
use crate::scheduler::requirements::VmRequirements;
use crate::scheduler::standby::spare;

/// Number of eligible hosts that are compared when choosing a VM's standby host.
const CANDIDATES: usize = 16;
/// How much more a standby host's reserved memory counts if it is for VMs from the same source host, because those VMs
/// would fail over at the same time.
const SAME_HOST: i128 = 4;

/// Planned changes to standby hosts, which prefetch a VM's closure for failover.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StandbyPlan {
    /// New standby hosts, and VMs that no longer need one.
    pub changes: Vec<StandbyChange>,
    /// The VM after which the next pass of choosing standby hosts continues. `None` starts from the beginning.
    pub left: Option<VmId>,
}

/// Sets or clears a VM's standby host, which prefetches the VM's closure for failover.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StandbyChange {
    pub vm: VmId,
    /// The epoch of the VM's current placement, or of its last one if it is not placed.
    pub epoch: Epoch,
    /// The host that must prefetch the VM's closure for failover, or `None` to release the current one.
    pub node: Option<NodeId>,
}

/// Prefers a host that has or is fetching the VM's closure over the highest-ranked host, if the two are about equally
/// good.
pub(super) fn or_copy(
    vm: &Vm,
    best: Rank,
    place: impl Fn(NodeId) -> Option<Rank>,
    free_mib: impl Fn(Rank) -> u64,
) -> Rank {
    let score = |rank: Rank| Standing { points: rank.points(), free_mib: free_mib(rank) };
    let copies =
        vm.standbys.iter().filter_map(|standby| Some((vm.closure_at(standby.node), place(standby.node)?)));
    let close = copies
        .filter(|(there, rank)| *there != ClosurePresence::No && comes_close(score(*rank), score(best)));
    close.max().map_or(best, |(_, rank)| rank)
}

/// Whether a VM's standby host, which prefetches its closure for failover, must change.
#[derive(Clone, Copy)]
enum Need {
    Nothing,
    /// The VM keeps this standby host, where its memory counts as reserved.
    Kept {
        host: NodeId,
        standby: NodeId,
    },
    /// The VM runs on this host, and needs a standby host.
    Host(NodeId),
    /// The VM needs a [`spare`] copy.
    Spare,
    /// The VM can never fail over, so the standby copies of its closure are released.
    Release,
}

/// The memory that VMs would use on their standby hosts (their likely next hosts) after a failover.
#[derive(Debug, Default)]
struct Reserved {
    all: BTreeMap<NodeId, u64>,
    /// Memory reserved for failover, keyed by the VMs' current host and their standby host.
    between: BTreeMap<(NodeId, NodeId), u64>,
}

impl Reserved {
    fn add(&mut self, from: NodeId, to: NodeId, requirements: &VmRequirements) {
        *self.all.entry(to).or_default() += requirements.takes.memory_mib;
        *self.between.entry((from, to)).or_default() += requirements.takes.memory_mib;
    }

    /// How much memory on the standby host `to` counts as reserved, when it is considered for a VM that runs on `from`.
    /// Other VMs from the same host count more, because they would fail over together.
    fn at(&self, from: NodeId, to: NodeId) -> i128 {
        let all = self.all.get(&to).copied().unwrap_or_default();
        let together = self.between.get(&(from, to)).copied().unwrap_or_default();
        i128::from(all) + SAME_HOST * i128::from(together)
    }
}

impl Planner {
    /// Chooses standby hosts, which prefetch closures for failover, for at most `most` VMs, starting after the VM
    /// `after`.
    pub fn standbys(&mut self, state: &ClusterState, after: Option<&VmId>, most: usize) -> StandbyPlan {
        self.follow(state);
        let mut reserved = Reserved::default();
        let mut due = Vec::new();
        for (id, vm) in &state.vms {
            let Some(requirements) = self.vms.get(id).map(|known| &*known.requirements) else { continue };
            match Self::need_of_spare(state, id, vm).unwrap_or_else(|| self.need(state, id, vm, requirements))
            {
                Need::Nothing => {}
                Need::Kept { host, standby } => reserved.add(host, standby, requirements),
                need => due.push((id, vm, requirements, need)),
            }
        }
        let begin = due.partition_point(|(id, ..)| after.is_some_and(|after| *id <= after));
        let left = due.len() > begin + most;
        let mut plan = StandbyPlan::default();
        for (id, vm, requirements, need) in due.into_iter().skip(begin).take(most) {
            plan.left = left.then(|| id.clone());
            let node = match need {
                Need::Host(from) => {
                    let node = self.likely(state, vm, requirements, from, &reserved);
                    node.inspect(|node| reserved.add(from, *node, requirements))
                }
                Need::Spare => self.spare_host(state, id, vm, requirements),
                Need::Nothing | Need::Kept { .. } | Need::Release => None,
            };
            if node.is_some() || matches!(need, Need::Release) {
                plan.changes.push(StandbyChange { vm: id.clone(), epoch: vm.current_epoch(), node });
            }
        }
        plan
    }

    /// The need of a task or an unplaced VM. `None` for the VMs whose copy serves a failover.
    fn need_of_spare(state: &ClusterState, id: &VmId, vm: &Vm) -> Option<Need> {
        let is_movable_task = || state.is_task(vm) && spare::pinned_to(state, id, vm).is_none();
        if vm.run.host().is_some() && !is_movable_task() {
            return None;
        }
        // A VM has one standby host, so another is no gain unless this one is going down, or is also the builder.
        let builder = vm.target_generation().and_then(|target| target.builder);
        let serves = |node| Some(node) != builder && spare::can_keep(state, node);
        let is_served = vm.standbys.next.as_ref().is_some_and(|next| serves(next.node));
        Some(if !is_served && spare::lacks_spare(state, id, vm) { Need::Spare } else { Need::Nothing })
    }

    /// Prefers a host on which the VM could run. Any other still serves as a source of the closure.
    fn spare_host(
        &self,
        state: &ClusterState,
        id: &VmId,
        vm: &Vm,
        requirements: &VmRequirements,
    ) -> Option<NodeId> {
        let holders = spare::lasting_holders(state, vm);
        let pin = spare::pinned_to(state, id, vm);
        let is_new = |node: &NodeId| !holders.contains(node) && vm.run.host() != Some(*node);
        let hosts = self.hosts.keys().copied().filter(|node| pin.is_none_or(|pin| pin == *node));
        hosts.filter(|node| is_new(node) && spare::can_keep(state, *node)).max_by_key(|node| {
            let free = self.free_mib(*node);
            (self.could_host(state, *node, requirements), vm.last_host == Some(*node), free, Reverse(*node))
        })
    }

    fn need(&self, state: &ClusterState, id: &VmId, vm: &Vm, requirements: &VmRequirements) -> Need {
        let (Some(spec), Run::Placed { node: host, phase, .. }) = (state.target_spec(vm), &vm.run) else {
            return Need::Nothing;
        };
        let runs = matches!(phase, Phase::Running { .. }) && vm.should_keep_placement();
        let next = vm.standbys.next.as_ref().map(|next| next.node);
        // A VM with a local volume cannot move. Tasks get here only before state machine version 10.
        if state.is_task(vm) || spare::pinned_to(state, id, vm).is_some() {
            return if vm.standbys.is_empty() { Need::Nothing } else { Need::Release };
        }
        match next {
            Some(node) if !runs || self.could_host(state, node, requirements) => {
                Need::Kept { host: *host, standby: node }
            }
            _ if !runs || spec.keeps_in_partition() => Need::Nothing,
            _ => Need::Host(*host),
        }
    }

    /// Whether a host could take one more VM with these requirements.
    fn could_host(&self, state: &ClusterState, node: NodeId, requirements: &VmRequirements) -> bool {
        let room = self.hosts.get(&node).and_then(super::Host::room);
        let fits = room.is_some_and(|room| room.has(requirements.takes))
            && self.has_devices(state, node, requirements, Some(node)).is_ok();
        fits && state
            .nodes
            .get(&node)
            .is_some_and(|host| filter::meets(host, &requirements.requirement).is_ok())
    }

    fn likely(
        &self,
        state: &ClusterState,
        vm: &Vm,
        requirements: &VmRequirements,
        from: NodeId,
        reserved: &Reserved,
    ) -> Option<NodeId> {
        let good = |node: &NodeId| *node != from && self.could_host(state, *node, requirements);
        let later = self.hosts.range((Excluded(from), Unbounded)).chain(self.hosts.range(..from));
        let points = score::points(state, &self.affinity_index, requirements, vm);
        let near = later.map(|(&node, _)| node).filter(good).take(CANDIDATES);
        let beside = points.keys().copied().filter(good);
        near.chain(beside).max_by_key(|node| {
            let free = self.free_mib(*node);
            let points = points.get(node).map_or(0, |points| points.total());
            (points, i128::from(free) - reserved.at(from, *node), Reverse(*node))
        })
    }
}
