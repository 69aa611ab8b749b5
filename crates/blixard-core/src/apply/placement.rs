//! Applies rebalancing and preemption.

use blixard_model::{Epoch, VmId};

use super::ApplyContext;
use crate::model::command::{Outcome, PlacementCommand};
use crate::model::rejection::Rejection;
use crate::model::{ClusterState, EventKind, MOVES_MAX, Preemption, Rebalancing, Restart};

impl ClusterState {
    pub(super) fn change_placement(
        &mut self,
        command: &PlacementCommand,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        match command {
            PlacementCommand::Rebalance { moves, max_parallel } => {
                self.begin_rebalance(moves, *max_parallel, context)
            }
            PlacementCommand::EndRebalance => Ok(match self.rebalancing.take() {
                Some(_) => {
                    self.note(context, EventKind::RebalanceEnded);
                    context.changed()
                }
                None => Outcome::Unchanged,
            }),
            PlacementCommand::SetPreemption { preemption } => Ok(self.set_preemption(*preemption, context)),
            PlacementCommand::SetStandby { vm, epoch, node } => self.set_standby(vm, *epoch, *node, context),
            PlacementCommand::Preempt { vm, epoch, by } => self.preempt(vm, *epoch, by, context),
        }
    }

    /// Starts a rebalance. Every VM move must name a current placement. Each is checked again when its turn comes.
    fn begin_rebalance(
        &mut self,
        moves: &[(VmId, Epoch)],
        max_parallel: u32,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        if moves.len() > MOVES_MAX {
            return Err(Rejection::TooManyMoves { moves: moves.len() });
        }
        moves.iter().try_for_each(|(id, epoch)| self.placement_at(id, *epoch).map(drop))?;
        if moves.is_empty() && self.rebalancing.is_none() {
            return Ok(Outcome::Unchanged);
        }
        let moved = self.rebalancing.take().map_or_default(|before| before.moved);
        let begun = Rebalancing { max_parallel, moves: moves.iter().cloned().collect(), moved };
        self.rebalancing = Some(begun).filter(|begun| !begun.moves.is_empty());
        self.note(context, EventKind::RebalanceBegun { moves: moves.len() as u64 });
        Ok(context.changed())
    }

    /// Whether the running rebalance plans to move this placement of a VM.
    pub(super) fn is_rebalanced(&self, id: &VmId, epoch: Epoch) -> bool {
        let moves = self.rebalancing.as_ref().map(|rebalancing| &rebalancing.moves);
        moves.is_some_and(|moves| moves.iter().any(|(vm, at)| (vm, *at) == (id, epoch)))
    }

    /// Marks a VM's move in a rebalance as started, so that it is not repeated.
    pub(super) fn mark_move_started(&mut self, id: &VmId) {
        let Some(rebalancing) = &mut self.rebalancing else { return };
        let before = rebalancing.moves.len();
        rebalancing.moves.retain(|(vm, _)| vm != id);
        if rebalancing.moves.len() < before {
            rebalancing.moved.insert(id.clone());
        }
        if rebalancing.moves.is_empty() {
            self.rebalancing = None;
        }
    }

    fn set_preemption(&mut self, preemption: Preemption, context: ApplyContext) -> Outcome {
        if self.preemption == preemption {
            return Outcome::Unchanged;
        }
        self.preemption = preemption;
        self.note(context, EventKind::PreemptionSet { preemption });
        context.changed()
    }

    /// Stops a VM to free capacity, provided that the pending VM has set `placement.preempts` and has a higher
    /// priority.
    fn preempt(
        &mut self,
        id: &VmId,
        epoch: Epoch,
        by: &VmId,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        if self.preemption == Preemption::Off {
            return Err(Rejection::NoPreemption);
        }
        let (vm, _) = self.placement_at(id, epoch)?;
        let other = self.existing_vm(by)?;
        if !other.wanted() || other.run.host().is_some() {
            return Err(Rejection::NotWanted { vm: by.clone() });
        }
        let placement = |vm| self.target_spec(vm).map(|spec| &spec.placement);
        let higher = placement(other).zip(placement(vm));
        if higher.is_none_or(|(other, victim)| !other.preempts || other.priority <= victim.priority) {
            return Err(Rejection::NoHigherPriority { vm: id.clone(), by: by.clone() });
        }
        if !vm.should_keep_placement() {
            return Ok(Outcome::Unchanged);
        }
        if let Some(vm) = self.vms.get_mut(id) {
            (vm.restart, vm.preempted_by) = (Restart::Requested, Some(by.clone()));
        }
        self.note(context, EventKind::Preempted { vm: id.clone(), by: by.clone() });
        Ok(context.changed())
    }
}
