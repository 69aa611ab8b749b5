//! Carrying a rebalancing out: its moves, a few at a time, each gated on the ones before being healthy.
//!
//! Owns: which moves are made next, and when it is over. Refuses to know: what is out of balance
//! ([`crate::scheduler::rebalance::plan`]), and how a move is carried out, which is as for a drain.
//!
//! ```text
//! Begin(moves) ──▶ under way ── MoveVm for each, in order ──▶ none left ──▶ over
//!                      └── End: a person, or no move can be made any more ──▲
//! ```
//! A vm leaves once the host where it goes has what it runs. A move names the placement that it ends. One whose vm has been placed anew since, is not wanted any more, or has
//! no other host left, is not made.

use std::collections::{BTreeSet, VecDeque};

use blixard_types::{Epoch, VmId};
use serde::{Deserialize, Serialize};

use crate::scheduler::standby::moves::Destination;
use crate::scheduler::{Planner, StandbyChange};
use crate::state_machine::state::{ClusterState, Phase, Run};

/// Most moves of one rebalancing: all of them have to fit into a command.
pub const MOVES_MAX: usize = 256;

/// A rebalancing that is under way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Rebalancing {
    /// How many vms may be on their way at a time.
    pub max_parallel: u32,
    /// The placements that are to end, in this order, and have not been told to.
    pub moves: VecDeque<(VmId, Epoch)>,
    /// The vms that it has told to move.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub moved: BTreeSet<VmId>,
}

/// What is to be done for a rebalancing now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    /// Nothing: none is under way, or its next moves wait for others to be healthy.
    Wait,
    /// These vms leave their hosts.
    Moves(Vec<(VmId, Epoch)>),
    /// These hosts are to have what the next vms run, before those leave their own.
    Copies(Vec<StandbyChange>),
    /// It is over: no move is left that can be made.
    End,
}

/// What is to be done now.
#[must_use]
pub fn next(state: &ClusterState) -> Next {
    let Some(rebalancing) = &state.rebalancing else { return Next::Wait };
    let on_the_way = rebalancing.moved.iter().filter(|id| is_on_its_way(state, id)).count();
    let at_a_time = rebalancing.max_parallel.max(1) as usize;
    let left: Vec<_> = rebalancing.moves.iter().filter(|(vm, epoch)| is_due(state, vm, *epoch)).collect();
    if left.is_empty() {
        return Next::End;
    }
    if on_the_way >= at_a_time {
        return Next::Wait;
    }
    let mut planner = Planner::of(state);
    let (mut moves, mut copies, mut coming) = (Vec::new(), Vec::new(), 0);
    for (id, epoch) in left {
        if moves.len() + coming >= at_a_time - on_the_way {
            break;
        }
        let to = planner.would_leave(state, id);
        let Some((vm, to)) = state.vms.get(id).zip(to) else { continue };
        match Destination::of(id, vm, to) {
            Destination::Ready => moves.push((id.clone(), *epoch)),
            // It is left out: the others need not wait for it.
            Destination::Lacks { last_error: Some(_), .. } => {}
            Destination::Lacks { ask, last_error: None } => {
                coming += 1;
                copies.extend(ask);
            }
        }
    }
    match (moves.is_empty(), copies.is_empty(), on_the_way + coming) {
        (false, ..) => Next::Moves(moves),
        (true, false, _) => Next::Copies(copies),
        (true, true, 0) => Next::End,
        // What is on its way may make room.
        (true, true, _) => Next::Wait,
    }
}

/// Whether a vm that was told to move has yet to come up elsewhere. What waits for the one host that has its volumes may
/// wait for ever, and nobody else waits for that.
fn is_on_its_way(state: &ClusterState, id: &VmId) -> bool {
    let Some(vm) = state.vms.get(id).filter(|vm| vm.moves_from.is_some() && vm.wanted()) else {
        return false;
    };
    let pinned = || state.target_spec(vm).is_some_and(|spec| state.pin(id, vm, spec).is_some());
    vm.run.host().is_some() || !pinned()
}

/// Whether the placement is still the one that was to end.
fn is_due(state: &ClusterState, id: &VmId, of: Epoch) -> bool {
    state.vms.get(id).is_some_and(|vm| match &vm.run {
        Run::Placed { epoch, phase: Phase::Running { .. }, .. } => *epoch == of && vm.wanted_there(),
        Run::Placed { .. } | Run::Unplaced { .. } => false,
    })
}

#[cfg(test)]
mod tests;
