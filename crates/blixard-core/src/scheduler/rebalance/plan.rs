//! Plans a rebalance: a small set of moves that puts VMs on better hosts.
//!
//! A VM moves for one of three reasons, checked in this order:
//! 1. Its host no longer meets its requirements.
//! 2. Another host scores higher on preferences and affinities.
//! 3. Its host is fuller than others. This step is greedy: it moves the VM off the fullest host that minimises the
//!    utilisation of the fuller of the two hosts, until no move gains enough.
//!
//! A VM moves at most once, to the host that the scheduler would choose after the earlier moves.
//! [`crate::scheduler::rebalance::execute`] runs the moves.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use blixard_model::definition::Strategy;
use blixard_model::{Epoch, NodeId, VmId};

use crate::model::{ClusterState, Eligibility, HealthStatus, MOVES_MAX, Phase, Run, Vm};
use crate::scheduler::planner::Planner;
use crate::scheduler::rules::host::{self, Gate};
use crate::scheduler::score;
use crate::vm::state::pending::RefusalReason;

/// The minimum by which a VM's move must lower the utilisation of the fuller host to justify a guest restart.
pub const GAIN: Share = Share(50);

/// A fraction of a host's memory, in thousandths.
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

/// The VM moves that a rebalance would make, and their effect.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RebalancePlan {
    /// The VM moves of the rebalance, in execution order.
    pub moves: Vec<Move>,
    /// The memory utilisation of each host that accepts VMs, before and after.
    pub hosts: BTreeMap<NodeId, (Share, Share)>,
}

/// The move of one VM to another host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    pub vm: VmId,
    /// The epoch of the VM's current placement, which ends.
    pub epoch: Epoch,
    pub from: NodeId,
    pub to: NodeId,
    pub reason: MoveReason,
}

/// Why a VM is moved.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MoveReason {
    #[error("the VM's current host is no longer eligible: {0}")]
    Unfit(RefusalReason),
    /// The destination host matches more of the VM's preferences and affinities.
    #[error("the VM's affinity score improves from {here:+} to {there:+}")]
    Affinity { here: i32, there: i32 },
    /// The VM's host uses a larger share of its memory than the destination host.
    #[error(
        "memory use goes from {from} to {from_then} on the VM's current host, and from {to} to {to_then} on \
         the destination"
    )]
    FreeCapacity {
        /// Memory utilisation of the source host before the move.
        from: Share,
        /// Memory utilisation of the destination host before the move.
        to: Share,
        /// Memory utilisation of the source host after the move.
        from_then: Share,
        /// Memory utilisation of the destination host after the move.
        to_then: Share,
    },
}

/// Plans a small set of moves. It skips VMs that are moving, unhealthy or pinned by volumes, and hosts that are
/// draining or cordoned. Moves beyond [`MOVES_MAX`] are left to the next plan.
pub fn plan(state: &ClusterState) -> RebalancePlan {
    let mut rebalancer = Rebalancer::of(state);
    let before = rebalancer.planner.shares();
    rebalancer.leave_ineligible_hosts();
    rebalancer.seek_affinities();
    rebalancer.balance_memory();
    let after = rebalancer.planner.shares();
    let share = |shares: &BTreeMap<NodeId, Share>, node| shares.get(&node).copied().unwrap_or_default();
    let hosts = before.keys().map(|&node| (node, (share(&before, node), share(&after, node)))).collect();
    RebalancePlan { moves: rebalancer.moves, hosts }
}

struct Rebalancer<'a> {
    state: &'a ClusterState,
    gate: Gate,
    planner: Planner,
    /// The VMs that the rebalance may move and has not moved yet, each with its host and epoch.
    settled: BTreeMap<VmId, (NodeId, Epoch)>,
    moves: Vec<Move>,
}

/// A possible destination for a VM.
struct Candidate {
    to: NodeId,
    here: i32,
    there: i32,
}

impl<'a> Rebalancer<'a> {
    fn of(state: &'a ClusterState) -> Self {
        let open = |node: NodeId| {
            let node = state.nodes.get(&node);
            node.is_some_and(|node| node.eligibility == Eligibility::Open && host::admits(node).is_ok())
        };
        let settled = state.vms.iter().filter_map(|(id, vm)| Some((id.clone(), settled(vm)?)));
        // Tasks are not moved, because they would restart from the beginning.
        let is_task = |id: &VmId| state.vms.get(id).is_some_and(|vm| state.is_task(vm));
        let settled = settled.filter(|(id, (node, _))| open(*node) && !is_task(id)).collect();
        let gate = Gate::of(state);
        let planner = Planner::of(state);
        Self { state, gate, planner, settled, moves: Vec::new() }
    }

    fn candidates(&self) -> Vec<(VmId, NodeId)> {
        self.settled.iter().map(|(id, (node, _))| (id.clone(), *node)).collect()
    }

    fn leave_ineligible_hosts(&mut self) {
        for (id, from) in self.candidates() {
            let Some(vm) = self.state.vms.get(&id) else { continue };
            let Some(host) = self.state.nodes.get(&from) else { continue };
            let Err(reason) = host::meets_target(self.state, vm, host) else { continue };
            if let Some(candidate) = self.candidate(&id, from) {
                self.settle_on(&id, candidate.to, MoveReason::Unfit(reason));
            }
        }
    }

    /// Moves VMs to hosts that better match their affinities. Repeats until nothing moves, because a move can change
    /// the scores of other VMs.
    fn seek_affinities(&mut self) {
        loop {
            let before = self.moves.len();
            for (id, from) in self.candidates() {
                let Some(Candidate { to, here, there }) = self.candidate(&id, from) else { continue };
                if there > here {
                    self.settle_on(&id, to, MoveReason::Affinity { here, there });
                }
            }
            if self.moves.len() == before {
                return;
            }
        }
    }

    fn balance_memory(&mut self) {
        while self.moves.len() < MOVES_MAX
            && let Some((id, to, reason)) = self.best_balancing_move()
        {
            self.settle_on(&id, to, reason);
        }
    }

    /// The best VM move off the fullest host that has any worthwhile move.
    fn best_balancing_move(&mut self) -> Option<(VmId, NodeId, MoveReason)> {
        let shares = self.planner.shares();
        let mut fullest: Vec<(Share, Reverse<NodeId>)> =
            shares.iter().map(|(&node, &share)| (share, Reverse(node))).collect();
        fullest.sort_by(|first, other| other.cmp(first));
        for (share, Reverse(from)) in fullest {
            let here = self.candidates().into_iter().filter(|(_, on)| *on == from);
            let found: Vec<_> = here.filter_map(|(id, _)| self.for_room(&shares, share, id, from)).collect();
            let best = found.into_iter().min_by(|(first, ..), (other, ..)| first.cmp(other));
            if let Some((_, id, to, reason)) = best {
                return Some((id, to, reason));
            }
        }
        None
    }

    /// The memory utilisation of the fuller of the source and destination hosts after this VM moves, if the move lowers
    /// it by at least [`GAIN`].
    fn for_room(
        &mut self,
        shares: &BTreeMap<NodeId, Share>,
        share: Share,
        id: VmId,
        from: NodeId,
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

    /// Where a VM would go if it left its host, with its preference and affinity score on both hosts.
    fn candidate(&mut self, id: &VmId, from: NodeId) -> Option<Candidate> {
        let vm = leaving(self.state.vms.get(id)?, from);
        let requirements = self.planner.requirements_of(id)?;
        self.planner.aside(id, |planner| {
            let (to, _) = planner.choose(self.state, self.gate, id, &vm)?;
            let points = score::points(self.state, planner.affinity_index(), &requirements, &vm);
            let score_on = |node| points.get(&node).map_or(0, |points| points.by_spec());
            (to != from).then(|| Candidate { to, here: score_on(from), there: score_on(to) })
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

/// The host and epoch of a VM, if a rebalance may move the VM.
fn settled(vm: &Vm) -> Option<(NodeId, Epoch)> {
    let Run::Placed { node, epoch, phase: Phase::Running { generation, health } } = &vm.run else {
        return None;
    };
    let well = *health == HealthStatus::Healthy && *generation == vm.target;
    (well && vm.should_keep_placement() && vm.moves_from.is_none()).then_some((*node, *epoch))
}

/// The VM as it would be once its move has started. Standby copies do not affect the choice, because there is time to
/// prefetch before the move.
pub(crate) fn leaving(vm: &Vm, from: NodeId) -> Vm {
    Vm { moves_from: Some(from), balances: true, ..vm.clone() }
}

#[cfg(test)]
mod tests;
