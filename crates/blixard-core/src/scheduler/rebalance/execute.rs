//! Executes a rebalance: starts its moves a few at a time, waiting for earlier ones to become healthy.
//!
//! Decides which moves start next, and when the rebalance ends. Out of scope: choosing the moves
//! ([`crate::scheduler::rebalance::plan`]) and executing one, which works as in a drain.
//!
//! ```text
//! Begin(moves) ──▶ running ── MoveVm for each, in order ──▶ none left ──▶ finished
//!                     └── End: cancelled, or no remaining move is possible ──▲
//! ```
//! A VM leaves once its destination has its closure. Each move names the epoch that it ends. A move is skipped if its
//! VM has been placed again, should no longer run, or has no other eligible host.

use blixard_model::{Epoch, VmId};

use crate::model::{Budgets, ClusterState, Movement, Phase, Run, Vm};
use crate::scheduler::standby::moves::Destination;
use crate::scheduler::{Planner, StandbyChange};

/// The next step of a rebalance, which moves VMs between hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RebalanceStep {
    /// No rebalance is running, or earlier moves must become healthy first.
    Wait,
    /// Stop these VMs on their current hosts, so that they are placed elsewhere.
    Moves(Vec<(VmId, Epoch)>),
    /// These destination hosts must prefetch a closure before the next VMs leave.
    Copies(Vec<StandbyChange>),
    /// End the rebalance, because none of its remaining moves is possible.
    End,
}

/// Returns the next step of the running rebalance.
pub fn next(state: &ClusterState) -> RebalanceStep {
    let Some(rebalancing) = &state.rebalancing else { return RebalanceStep::Wait };
    let on_the_way = rebalancing.moved.iter().filter(|id| is_moving(state, id)).count();
    let at_a_time = rebalancing.max_parallel.max(1) as usize;
    let left: Vec<_> = rebalancing.moves.iter().filter(|(vm, epoch)| is_due(state, vm, *epoch)).collect();
    if left.is_empty() {
        return RebalanceStep::End;
    }
    if on_the_way >= at_a_time {
        return RebalanceStep::Wait;
    }
    let mut planner = Planner::of(state);
    let mut budgets = Budgets::default();
    let mut moves = Vec::new();
    let mut copies = Vec::new();
    let mut coming = 0;
    for (id, epoch) in left {
        if moves.len() + coming >= at_a_time - on_the_way {
            break;
        }
        let to = planner.would_leave(state, id);
        let Some((vm, to)) = state.vms.get(id).zip(to) else { continue };
        match Destination::of(id, vm, to) {
            // The move waits until other replicas of its group are available.
            Destination::Ready if !state.moves_by_surge(id, vm) && !budgets.take(state, id) => coming += 1,
            Destination::Ready if state.rollouts.surges.contains_key(id) => coming += 1,
            Destination::Ready => moves.push((id.clone(), *epoch)),
            // Skip a move whose destination failed to fetch the closure, so that it does not block the other moves.
            Destination::Lacks { last_error: Some(_), .. } => {}
            Destination::Lacks { ask, last_error: None } => {
                coming += 1;
                copies.extend(ask);
            }
        }
    }
    match (moves.is_empty(), copies.is_empty(), on_the_way + coming) {
        (false, ..) => RebalanceStep::Moves(moves),
        (true, false, _) => RebalanceStep::Copies(copies),
        (true, true, 0) => RebalanceStep::End,
        // Wait, because the VM moves in progress may free capacity for the remaining ones.
        (true, true, _) => RebalanceStep::Wait,
    }
}

/// Whether a moved VM has yet to become healthy elsewhere. A VM that waits for the host of its volumes does not count,
/// because it may wait indefinitely.
fn is_moving(state: &ClusterState, id: &VmId) -> bool {
    let awaits_host = |vm: &Vm| {
        vm.run.host().is_none() && state.target_spec(vm).is_some_and(|spec| state.pin(id, vm, spec).is_some())
    };
    match state.movement(id) {
        Some(Movement::Restart { .. }) => !state.vms.get(id).is_some_and(awaits_host),
        Some(Movement::Surge { .. } | Movement::Transfer { .. }) => true,
        None => false,
    }
}

/// Whether the VM still runs at the epoch for which its move was planned.
fn is_due(state: &ClusterState, id: &VmId, planned: Epoch) -> bool {
    state.vms.get(id).is_some_and(|vm| match &vm.run {
        Run::Placed { epoch, phase: Phase::Running { .. }, .. } => {
            *epoch == planned && vm.should_keep_placement()
        }
        Run::Placed { .. } | Run::Unplaced { .. } => false,
    })
}

#[cfg(test)]
mod tests;
