//! Which vms would be better elsewhere now, and as few moves as will do.
//!
//! Owns: what is out of balance, and where each vm that moves would go. Refuses to know: how a move is carried out,
//! and how many at a time ([`crate::scheduler::rebalance::execute`]).
//!
//! A vm moves for one of three reasons, looked for in this order: its host is not what it requires any more; another
//! host has more points by preferences and affinities; or its host is fuller than others. The last is greedy: of the vms on the
//! fullest host the one is taken that leaves the fuller of the two hosts least full, until no move gains enough. A
//! vm moves once at most, and goes where the scheduler would place it: the same choice, after the moves before it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use blixard_types::spec::Strategy;
use blixard_types::{Epoch, NodeId, VmId};

use crate::scheduler::filter::{self, Gate};
use crate::scheduler::planner::Planner;
use crate::scheduler::reason::RefusalReason;
use crate::scheduler::rebalance::execute::MOVES_MAX;
use crate::scheduler::score;
use crate::state_machine::state::{ClusterState, Eligibility, HealthStatus, Phase, Run, Vm};

/// How much less full the fuller of two hosts has to be after a move for the sake of room: a guest's restart is not
/// free.
pub const GAIN: Share = Share(50);

/// A part of a host's memory, in thousandths.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Share(pub u64);

impl Share {
    pub(in crate::scheduler) fn of(used_mib: u64, capacity_mib: u64) -> Self {
        Self(used_mib.saturating_mul(1000).checked_div(capacity_mib).unwrap_or(1000))
    }
}

impl fmt::Display for Share {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} %", (self.0 + 5) / 10)
    }
}

/// What moves, and what that comes to.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RebalancePlan {
    /// In the order in which they are made.
    pub moves: Vec<Move>,
    /// How full each host that takes vms is, and would be.
    pub hosts: BTreeMap<NodeId, (Share, Share)>,
}

/// A vm goes to another host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    /// The vm.
    pub vm: VmId,
    /// The placement that ends.
    pub epoch: Epoch,
    /// Where it is.
    pub from: NodeId,
    /// Where it goes.
    pub to: NodeId,
    /// Why.
    pub reason: MoveReason,
}

/// Why a vm is better elsewhere.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MoveReason {
    /// It would not be placed there any more.
    #[error("its host {0}")]
    Unfit(RefusalReason),
    /// More of its preferences and affinities are met elsewhere.
    #[error("{there:+} points by affinities there, {here:+} here")]
    AffinityIndex {
        /// Points where it is.
        here: i32,
        /// Points where it goes.
        there: i32,
    },
    /// Its host is fuller.
    #[error("its host is {from} full, the other {to}; {from_then} and {to_then} with it there")]
    FreeCapacity {
        /// Its host.
        from: Share,
        /// The other one.
        to: Share,
        /// Its host, without it.
        from_then: Share,
        /// The other one, with it.
        to_then: Share,
    },
}

/// Plans as few moves as will do. Nothing moves that is on its way, is not healthy, or has its volumes where it is;
/// nor from hosts that are drained or cordoned. What is left after [`MOVES_MAX`] is found by the next plan.
#[must_use]
pub fn plan(state: &ClusterState) -> RebalancePlan {
    let mut rebalancer = Rebalancer::of(state);
    let before = rebalancer.planner.shares();
    rebalancer.leave_unfit_hosts();
    rebalancer.seek_affinities();
    rebalancer.seek_room();
    let after = rebalancer.planner.shares();
    let share = |of: &BTreeMap<NodeId, Share>, node| of.get(&node).copied().unwrap_or_default();
    let hosts = before.keys().map(|&node| (node, (share(&before, node), share(&after, node)))).collect();
    RebalancePlan { moves: rebalancer.moves, hosts }
}

struct Rebalancer<'a> {
    state: &'a ClusterState,
    gate: Gate,
    planner: Planner,
    /// The vms that may move and have not.
    settled: BTreeMap<VmId, (NodeId, Epoch)>,
    moves: Vec<Move>,
}

/// A host that a vm could go to.
struct Candidate {
    to: NodeId,
    here: i32,
    there: i32,
}

impl<'a> Rebalancer<'a> {
    fn of(state: &'a ClusterState) -> Self {
        let open = |node: NodeId| {
            let node = state.nodes.get(&node);
            node.is_some_and(|node| node.eligibility == Eligibility::Open && filter::admits(node).is_ok())
        };
        let settled = state.vms.iter().filter_map(|(id, vm)| Some((id.clone(), settled(vm)?)));
        // A task would begin anew.
        let is_task = |id: &VmId| state.vms.get(id).is_some_and(|vm| state.is_task(vm));
        let settled = settled.filter(|(id, (node, _))| open(*node) && !is_task(id)).collect();
        let (gate, planner) = (Gate::of(state), Planner::of(state));
        Self { state, gate, planner, settled, moves: Vec::new() }
    }

    fn candidates(&self) -> Vec<(VmId, NodeId)> {
        self.settled.iter().map(|(id, (node, _))| (id.clone(), *node)).collect()
    }

    fn leave_unfit_hosts(&mut self) {
        for (id, from) in self.candidates() {
            let Some(vm) = self.state.vms.get(&id) else { continue };
            let Some(host) = self.state.nodes.get(&from) else { continue };
            let Err(reason) = crate::scheduler::meets(self.state, vm, host) else { continue };
            if let Some(candidate) = self.candidate(&id, from) {
                self.settle_on(&id, candidate.to, MoveReason::Unfit(reason));
            }
        }
    }

    /// One that has moved may change the points of others, so it is looked at until nobody wants to move.
    fn seek_affinities(&mut self) {
        loop {
            let before = self.moves.len();
            for (id, from) in self.candidates() {
                let Some(Candidate { to, here, there }) = self.candidate(&id, from) else { continue };
                if there > here {
                    self.settle_on(&id, to, MoveReason::AffinityIndex { here, there });
                }
            }
            if self.moves.len() == before {
                return;
            }
        }
    }

    fn seek_room(&mut self) {
        while self.moves.len() < MOVES_MAX
            && let Some((id, to, reason)) = self.best_for_room()
        {
            self.settle_on(&id, to, reason);
        }
    }

    /// The move that gains most for the fullest host that gains by any.
    fn best_for_room(&mut self) -> Option<(VmId, NodeId, MoveReason)> {
        let shares = self.planner.shares();
        let mut fullest: Vec<(Share, Reverse<NodeId>)> =
            shares.iter().map(|(&node, &share)| (share, Reverse(node))).collect();
        fullest.sort_by(|one, other| other.cmp(one));
        for (share, Reverse(from)) in fullest {
            let here = self.candidates().into_iter().filter(|(_, on)| *on == from);
            let found: Vec<_> =
                here.filter_map(|(id, _)| self.for_room(&shares, share, (id, from))).collect();
            let best = found.into_iter().min_by(|(one, ..), (other, ..)| one.cmp(other));
            if let Some((_, id, to, reason)) = best {
                return Some((id, to, reason));
            }
        }
        None
    }

    /// How full the fuller of the two hosts is after this vm's move, if that is enough less than before.
    fn for_room(
        &mut self,
        shares: &BTreeMap<NodeId, Share>,
        share: Share,
        (id, from): (VmId, NodeId),
    ) -> Option<(Share, VmId, NodeId, MoveReason)> {
        let requirements = self.planner.requirements_of(&id)?;
        if requirements.requirement.strategy == Strategy::Binpack {
            return None;
        }
        let Candidate { to, here, there } = self.candidate(&id, from)?;
        if there < here {
            return None;
        }
        let from_then = self.planner.share_with(from, |used| used.without(requirements.takes))?;
        let to_then = self.planner.share_with(to, |used| used.and(requirements.takes))?;
        let fuller = from_then.max(to_then);
        let gains = fuller.0.saturating_add(GAIN.0) <= share.0;
        let reason = MoveReason::FreeCapacity { from: share, to: *shares.get(&to)?, from_then, to_then };
        gains.then_some((fuller, id, to, reason))
    }

    /// Where a vm would be placed if it had to leave its host, and the points that its spec gives here and there.
    fn candidate(&mut self, id: &VmId, from: NodeId) -> Option<Candidate> {
        let vm = leaving(self.state.vms.get(id)?, from);
        let requirements = self.planner.requirements_of(id)?;
        self.planner.aside(id, |planner| {
            let (to, _) = planner.choose(self.state, self.gate, id, &vm)?;
            let points = score::points(self.state, planner.affinity_index(), &requirements, &vm);
            let of = |node| points.get(&node).map_or(0, |points| points.by_spec());
            (to != from).then(|| Candidate { to, here: of(from), there: of(to) })
        })
    }

    fn settle_on(&mut self, id: &VmId, to: NodeId, reason: MoveReason) {
        if self.moves.len() >= MOVES_MAX {
            return;
        }
        let Some((from, epoch)) = self.settled.remove(id) else { return };
        self.planner.relocate(id, to);
        self.moves.push(Move { vm: id.clone(), epoch, from, to, reason });
    }
}

/// Where a vm is that may be moved.
fn settled(vm: &Vm) -> Option<(NodeId, Epoch)> {
    let Run::Placed { node, epoch, phase: Phase::Running { generation, health } } = &vm.run else {
        return None;
    };
    let well = *health == HealthStatus::Healthy && *generation == vm.target;
    (well && vm.wanted_there() && vm.moves_from.is_none()).then_some((*node, *epoch))
}

/// A vm as it is once it has been told to move. Where copies are is no reason to crowd a host: there is time to make
/// another before it moves.
pub(crate) fn leaving(vm: &Vm, from: NodeId) -> Vm {
    Vm { moves_from: Some(from), balances: true, ..vm.clone() }
}

#[cfg(test)]
mod tests;
