//! Applies rebalancing, preemption, changes of standby hosts, and their prefetch reports.

use blixard_model::{Epoch, GenerationNumber, NodeId, VmId};

use crate::apply::ApplyContext;
use crate::model::command::{Outcome, PlacementCommand};
use crate::model::rejection::Rejection;
use crate::model::{
    ClusterState, Deletion, EventKind, Feature, MOVES_MAX, Preemption, Rebalancing, Restart, Role, Run,
    cut_reason,
};

/// A standby host's report on whether it prefetched a VM's closure.
#[derive(Clone, Copy)]
pub(crate) struct PrefetchResult<'a> {
    pub(crate) generation: GenerationNumber,
    pub(crate) last_error: Option<&'a str>,
}

impl ClusterState {
    pub(crate) fn change_placement(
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
    pub(crate) fn is_rebalanced(&self, id: &VmId, epoch: Epoch) -> bool {
        let moves = self.rebalancing.as_ref().map(|rebalancing| &rebalancing.moves);
        moves.is_some_and(|moves| moves.iter().any(|(vm, at)| (vm, *at) == (id, epoch)))
    }

    /// Marks a VM's move in a rebalance as started, so that it is not repeated.
    pub(crate) fn mark_move_started(&mut self, id: &VmId) {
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

    /// Sets or clears the host that prefetches a VM's closure. Before state machine version 10, the VM must be placed.
    fn set_standby(
        &mut self,
        id: &VmId,
        epoch: Epoch,
        standby: Option<NodeId>,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let vm = self.existing_vm(id)?;
        if vm.deletion == Deletion::Requested {
            return Err(Rejection::BeingDeleted { vm: id.clone() });
        }
        match vm.run {
            Run::Placed { node: host, epoch: at, .. } if at != epoch => {
                return Err(Rejection::OtherEpoch { vm: id.clone(), node: host, epoch });
            }
            Run::Placed { node: host, .. } if standby == Some(host) => {
                return Err(Rejection::StillPlaced { vm: id.clone(), host, epoch });
            }
            Run::Unplaced { .. } if !self.has(Feature::SpareCopies) || epoch != vm.last_epoch => {
                return Err(Rejection::NotPlaced { vm: id.clone() });
            }
            Run::Placed { .. } | Run::Unplaced { .. } => {}
        }
        if let Some(node) = standby {
            let known = self.nodes.get(&node).ok_or(Rejection::UnknownNode { node })?;
            if !known.roles.contains(&Role::Host) {
                return Err(Rejection::NotAHost { node });
            }
        }
        if vm.standbys.next.as_ref().map(|next| next.node) == standby {
            return Ok(Outcome::Unchanged);
        }
        if let Some(vm) = self.vms.get_mut(id) {
            match standby {
                Some(node) => vm.standbys.appoint(node, epoch, vm.target),
                None => vm.standbys = <_>::default(),
            }
        }
        self.note(context, EventKind::StandbySet { vm: id.clone(), node: standby });
        Ok(context.changed())
    }

    /// Records that a standby host has prefetched a generation, or why it failed.
    pub(crate) fn record_standby_copy(
        &mut self,
        id: &VmId,
        node: NodeId,
        epoch: Epoch,
        PrefetchResult { generation, last_error }: PrefetchResult<'_>,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let vm = self.vms.get_mut(id).ok_or_else(|| Rejection::UnknownVm { vm: id.clone() })?;
        let standby = match vm.standbys.of(node, epoch) {
            Some(standby) if vm.generations.contains_key(&generation) => standby,
            _ => return Err(Rejection::OtherEpoch { vm: id.clone(), node, epoch }),
        };
        let last_error = last_error.map(|last_error| cut_reason(last_error).to_owned());
        let known = standby.has.contains(&generation);
        if standby.last_error == last_error && known == last_error.is_none() {
            return Ok(Outcome::Unchanged);
        }
        if last_error.is_none() {
            standby.has.retain(|generation| vm.generations.contains_key(generation));
            standby.has.insert(generation);
        }
        standby.last_error.clone_from(&last_error);
        vm.standbys.relieve(vm.target);
        self.note(context, EventKind::Prefetched { vm: id.clone(), node, generation, last_error });
        Ok(context.changed())
    }
}

#[cfg(test)]
mod tests;
