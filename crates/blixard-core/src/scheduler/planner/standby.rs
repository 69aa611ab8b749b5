//! Which host keeps a copy of what a vm runs: the one where it would most likely go if its own were lost.
//!
//! A host that is chosen stays so until it will not do any more: every change of mind is a transfer. Of the hosts that will
//! do, a few after the vm's own are looked at, and the best of them is taken, as the scheduler would, with the room
//! that is promised to others there counted as taken. So the vms of a host that dies go to many, and no host
//! has the copies of all.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use blixard_types::{Epoch, NodeId, VmId};

use super::{Planner, score};
use crate::scheduler::choose::{Rank, comes_close};
use crate::scheduler::filter;
use crate::scheduler::requirements::VmRequirements;
use crate::state_machine::state::{ClosureThere, ClusterState, Phase, Run, Vm};

/// Hosts that will do, of which the best is taken.
const LOOKED_AT: usize = 16;
/// How much more the vms of one host count, which would come at the same time, than those of others.
const SAME_HOST: i128 = 4;

/// What is to change about copies now.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StandbyPlan {
    /// The hosts that are to have copies, and the vms that need none any more.
    pub changes: Vec<StandbyChange>,
    /// After which vm the next look goes on; none if it begins anew.
    pub left: Option<VmId>,
}

/// Another host is to have a copy of what a vm runs, or none is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StandbyChange {
    /// The vm.
    pub vm: VmId,
    /// Its placement.
    pub epoch: Epoch,
    /// The host.
    pub node: Option<NodeId>,
}

/// The host that is taken in place of the best one because it has the closure, or is to get it: one that is hardly worse.
pub(super) fn or_copy(
    vm: &Vm,
    best: Rank,
    place: impl Fn(NodeId) -> Option<Rank>,
    free_mib: impl Fn(Rank) -> u64,
) -> Rank {
    let score = |rank: Rank| (rank.points(), free_mib(rank));
    let copies = vm.standbys.iter().filter_map(|one| Some((vm.closure_at(one.node), place(one.node)?)));
    let close =
        copies.filter(|(there, rank)| *there != ClosureThere::No && comes_close(score(*rank), score(best)));
    close.max().map_or(best, |(_, rank)| rank)
}

/// What a vm needs.
enum Need {
    Nothing,
    /// It has its host, where this much memory is to be free for it.
    Kept(NodeId),
    Host,
    /// It can never go there.
    Release,
}

/// The memory that copies would take of their hosts if the vms came.
#[derive(Debug, Default)]
struct Reserved {
    all: BTreeMap<NodeId, u64>,
    /// By the host of the vms and that of their copies.
    between: BTreeMap<(NodeId, NodeId), u64>,
}

impl Reserved {
    fn add(&mut self, from: NodeId, to: NodeId, requirements: &VmRequirements) {
        *self.all.entry(to).or_default() += requirements.takes.memory_mib;
        *self.between.entry((from, to)).or_default() += requirements.takes.memory_mib;
    }

    /// How much of a host counts as taken for a vm of another one. What comes at the same time counts more.
    fn at(&self, from: NodeId, to: NodeId) -> i128 {
        let all = self.all.get(&to).copied().unwrap_or_default();
        let together = self.between.get(&(from, to)).copied().unwrap_or_default();
        i128::from(all) + SAME_HOST * i128::from(together)
    }
}

impl Planner {
    /// Chooses hosts for copies. At most so many vms are decided, beginning after the one where the last look ended.
    pub fn standbys(&mut self, state: &ClusterState, after: Option<&VmId>, most: usize) -> StandbyPlan {
        self.follow(state);
        let mut reserved = Reserved::default();
        let mut due = Vec::new();
        for (id, vm) in &state.vms {
            let Run::Placed { node: host, epoch, phase } = &vm.run else { continue };
            let Some(requirements) = self.vms.get(id).map(|known| &*known.requirements) else { continue };
            let runs = matches!(phase, Phase::Running { .. }) && vm.wanted_there();
            match self.need(state, (id, vm), requirements, runs) {
                Need::Nothing => {}
                Need::Kept(node) => reserved.add(*host, node, requirements),
                Need::Host => due.push((id, vm, requirements, Some(*host), *epoch)),
                Need::Release => due.push((id, vm, requirements, None, *epoch)),
            }
        }
        let begin = due.partition_point(|(id, ..)| after.is_some_and(|after| *id <= after));
        let left = due.len() > begin + most;
        let mut plan = StandbyPlan::default();
        for (id, vm, requirements, from, epoch) in due.into_iter().skip(begin).take(most) {
            plan.left = Some(id.clone()).filter(|_| left);
            let node = from.and_then(|from| self.likely(state, vm, requirements, from, &reserved));
            if let Some((from, node)) = from.zip(node) {
                reserved.add(from, node, requirements);
            }
            if node.is_some() || from.is_none() {
                plan.changes.push(StandbyChange { vm: id.clone(), epoch, node });
            }
        }
        plan
    }

    fn need(
        &self,
        state: &ClusterState,
        (id, vm): (&VmId, &Vm),
        requirements: &VmRequirements,
        runs: bool,
    ) -> Need {
        let Some(spec) = state.target_spec(vm) else { return Need::Nothing };
        let next = vm.standbys.next.as_ref().map(|next| next.node);
        // A task begins anew, which is not urgent; a vm with a local volume is nowhere else.
        if state.is_task(vm) || !spec.volumes.is_empty() && state.pin(id, vm, spec).is_some() {
            return if vm.standbys.is_empty() { Need::Nothing } else { Need::Release };
        }
        match next {
            Some(node) if !runs || self.would_do(state, node, requirements) => Need::Kept(node),
            _ if !runs || spec.keeps_in_partition() => Need::Nothing,
            _ => Need::Host,
        }
    }

    /// Whether a host would take one more of this shape.
    fn would_do(&self, state: &ClusterState, node: NodeId, requirements: &VmRequirements) -> bool {
        let room = self.hosts.get(&node).and_then(super::Host::room);
        let fits = room.is_some_and(|room| room.has(requirements.takes))
            && self.has_devices(node, requirements).is_ok();
        fits && state.nodes.get(&node).is_some_and(|of| filter::meets(of, &requirements.requirement).is_ok())
    }

    fn likely(
        &self,
        state: &ClusterState,
        vm: &Vm,
        requirements: &VmRequirements,
        from: NodeId,
        reserved: &Reserved,
    ) -> Option<NodeId> {
        let good = |node: &NodeId| *node != from && self.would_do(state, *node, requirements);
        let later = self.hosts.range((Excluded(from), Unbounded)).chain(self.hosts.range(..from));
        let points = score::points(state, &self.affinity_index, requirements, vm);
        let near = later.map(|(&node, _)| node).filter(good).take(LOOKED_AT);
        let beside = points.keys().copied().filter(good);
        near.chain(beside).max_by_key(|node| {
            let free = self.hosts.get(node).and_then(super::Host::room).map_or(0, |room| room.free_mib());
            let points = points.get(node).map_or(0, |points| points.total());
            (points, i128::from(free) - reserved.at(from, *node), Reverse(*node))
        })
    }
}
