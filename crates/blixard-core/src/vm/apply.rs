//! The lifecycle of a VM: placement, start, stop and deletion. The module of
//! [`crate::model::Vm`] has a diagram of the legal transitions.
//!
//! This module also deletes old generations on request, and rolls back one that does not become healthy.

pub(crate) mod report;
pub(crate) mod settings;

use blixard_model::{Epoch, NodeId, VmId};

use super::rules::retention::forgettable;
use crate::apply::ApplyContext;
use crate::fencing::apply::{in_partition, set_partition_rule};
use crate::model::command::Outcome;
use crate::model::rejection::{DataRejection, Rejection};
use crate::model::{
    ClusterState, Deletion, Desired, EventKind, Feature, Files, Phase, Restart, Rollback, Run, Surge,
    Unplaced, Vm,
};
use crate::task::apply::{count_attempt, resume_schedule};

impl ClusterState {
    pub(crate) fn known_vm(&mut self, vm: &VmId) -> Result<&mut Vm, Rejection> {
        self.vms.get_mut(vm).ok_or_else(|| Rejection::UnknownVm { vm: vm.clone() })
    }

    /// Places a VM on a host. This is accepted only after the VM's previous placement has ended, so that at most one
    /// host runs a VM (lease rule R8).
    pub(crate) fn place(
        &mut self,
        id: &VmId,
        node: NodeId,
        epoch: Epoch,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let vm = self.existing_vm(id)?;
        if let Run::Placed { node: host, epoch, .. } = vm.run {
            return Err(Rejection::StillPlaced { vm: id.clone(), host, epoch });
        }
        if !vm.wanted() || self.needs_own_name(id, vm) {
            return Err(Rejection::NotWanted { vm: id.clone() });
        }
        if epoch != vm.last_epoch.next() {
            return Err(Rejection::OtherEpoch { vm: id.clone(), node, epoch });
        }
        self.assign(id, node, epoch, context)
    }

    /// Places a VM that has no placement, at an epoch that it has never run in.
    pub(crate) fn assign(
        &mut self,
        id: &VmId,
        node: NodeId,
        epoch: Epoch,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let vm = self.existing_vm(id)?;
        if let Some(open) = self.held_by(id) {
            return Err(DataRejection::busy(id, open).into());
        }
        if self.blocker(id).is_some() {
            return Err(DataRejection::Blocked { vm: id.clone() }.into());
        }
        self.check_capacity(id, vm, node)?;
        self.check_pin(id, vm, node)?;
        self.check_policy(id, vm, node)?;
        let rule = self.target_spec(vm).map_or_default(|spec| self.partition_rule(id, spec, Some(node)));
        let vm = self.known_vm(id)?;
        vm.in_partition = in_partition(vm, rule);
        vm.run = Run::Placed { node, epoch, phase: Phase::Assigned };
        vm.last_epoch = epoch;
        vm.record_placement(node);
        count_attempt(vm, node);
        vm.standbys.leave(node);
        // A VM that is placed back on the host that it was leaving is no longer moving.
        vm.moves_from = vm.moves_from.filter(|&from| from != node);
        vm.preempted_by = None;
        vm.last_report_sequence = 0;
        self.restart_step_timer(id, context);
        self.reserve_volumes(id, node, epoch);
        self.allocate_addresses([id]);
        self.note(context, EventKind::Placed { vm: id.clone(), node, epoch });
        Ok(context.changed())
    }

    /// Ends a VM's placement (epoch), because the VM has no process on the host, or can no longer execute there.
    pub(crate) fn end(&mut self, id: &VmId, epoch: Epoch, why: Unplaced, context: ApplyContext) -> Outcome {
        let kind = match &why {
            Unplaced::Failed { reason, .. } => {
                EventKind::Failed { vm: id.clone(), epoch, reason: reason.clone() }
            }
            Unplaced::Succeeded { .. } => EventKind::Succeeded { vm: id.clone(), epoch },
            Unplaced::Lost { .. } => EventKind::HostLost { vm: id.clone(), epoch },
            Unplaced::New | Unplaced::Stopped => EventKind::Stopped { vm: id.clone(), epoch },
        };
        self.note(context, kind);
        self.release_reserved_volumes(id, epoch, &why);
        self.rollouts.withdrawn.remove(id);
        let Some(vm) = self.vms.get_mut(id) else {
            return Outcome::Unchanged;
        };
        let was_done = matches!(why, Unplaced::Succeeded { .. });
        (vm.preparing, vm.booted, vm.switch) = (None, None, None);
        vm.run = Run::Unplaced { why };
        if vm.restart != Restart::No {
            // A requested restart runs a finished task again. A move or a preemption does not.
            if was_done && vm.moves_from.is_none() && vm.preempted_by.is_none() {
                vm.run = Run::Unplaced { why: Unplaced::Stopped };
            }
            // The VM was meant to stop, so its result does not count as a failure.
            vm.restart = Restart::No;
            vm.reset_failures();
        }
        if vm.deletion == Deletion::Requested && vm.discards().is_none() {
            self.forget(id, context);
        }
        self.restore_name(id);
        self.close_run(id, context);
        context.changed()
    }

    pub(crate) fn set_desired(
        &mut self,
        id: &VmId,
        desired: Desired,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let vm = self.known_vm(id)?;
        if vm.deletion == Deletion::Requested {
            return Err(Rejection::BeingDeleted { vm: id.clone() });
        }
        vm.desired_state_requests += 1;
        let is_retry = desired == Desired::Running && reset_for_retry(vm);
        if desired == Desired::Stopped {
            (vm.moves_from, vm.preempted_by) = (None, None);
            if vm.restart == Restart::Requested {
                vm.restart = Restart::No;
            }
        } else {
            vm.kill_epoch = None;
        }
        if vm.desired == desired && !is_retry {
            return Ok(Outcome::Unchanged);
        }
        if std::mem::replace(&mut vm.desired, desired) == Desired::Stopped {
            resume_schedule(vm, context.at);
        }
        self.track_request(id, context);
        self.note(context, EventKind::DesiredSet { vm: id.clone(), desired });
        Ok(context.changed())
    }

    /// Stops a VM without a graceful shutdown. It also applies to a graceful shutdown that has already begun.
    pub(crate) fn kill_vm(&mut self, id: &VmId, context: ApplyContext) -> Result<Outcome, Rejection> {
        let stopped = self.set_desired(id, Desired::Stopped, context)?;
        let vm = self.known_vm(id)?;
        let Run::Placed { epoch, .. } = vm.run else { return Ok(stopped) };
        if vm.kill_epoch.replace(epoch) == Some(epoch) {
            return Ok(stopped);
        }
        // Record an event anyway, because a host's assignments are recomputed only for VMs that have a new event.
        if stopped == Outcome::Unchanged {
            self.note(context, EventKind::DesiredSet { vm: id.clone(), desired: Desired::Stopped });
        }
        Ok(context.changed())
    }

    /// Restarts a VM by placing it again: the current placement ends when the host reports the stop, and the next one
    /// follows.
    pub(crate) fn restart_vm(&mut self, id: &VmId, context: ApplyContext) -> Result<Outcome, Rejection> {
        let is_serving_replica = |vm: &Vm| vm.rollout.group.is_some() && self.has_clients(id, vm);
        if self.has(Feature::WithdrawalOnRestart) && self.vms.get(id).is_some_and(is_serving_replica) {
            self.withdraw(id, context);
        }
        let vm = self.known_vm(id)?;
        if vm.deletion == Deletion::Requested {
            return Err(Rejection::BeingDeleted { vm: id.clone() });
        }
        if vm.desired == Desired::Stopped {
            return Err(Rejection::IsStopped { vm: id.clone() });
        }
        let placed = vm.run.host().is_some();
        let is_requested = placed && vm.restart == Restart::No;
        if is_requested {
            vm.restart = Restart::Requested;
        }
        if !is_requested && !reset_for_retry(vm) {
            return Ok(Outcome::Unchanged);
        }
        self.track_request(id, context);
        self.note(context, EventKind::RestartRequested { vm: id.clone() });
        Ok(context.changed())
    }

    /// Starts moving a VM: a restart that is tracked until the VM is healthy on another host. The move applies only to
    /// the given placement (epoch), and only while the drain or rebalance is still running.
    pub(crate) fn move_vm(
        &mut self,
        id: &VmId,
        epoch: Epoch,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let (vm, node) = self.placement_at(id, epoch)?;
        let balanced = self.is_rebalanced(id, epoch);
        let drained = self.is_being_drained(node);
        if !vm.wanted() {
            return Err(Rejection::NotWanted { vm: id.clone() });
        }
        if vm.restart != Restart::No && vm.moves_from == Some(node) {
            return Ok(Outcome::Unchanged);
        }
        if !drained && !balanced {
            return Err(Rejection::NotLeaving { vm: id.clone(), node });
        }
        let may_surge = !self.is_drain_overdue(node, context);
        if may_surge && self.rollouts.surges.contains_key(id) {
            return Ok(Outcome::Unchanged);
        }
        if may_surge && self.moves_by_surge(id, vm) {
            self.begin_surge(id, vm.target, Surge::Move { from: node }, context);
        } else {
            self.admit_move(id, node, context)?;
            let vm = self.known_vm(id)?;
            (vm.restart, vm.moves_from, vm.balances) = (vm.restart.requested(), Some(node), !drained);
        }
        self.mark_move_started(id);
        self.note(context, EventKind::MoveRequested { vm: id.clone(), node });
        self.begin_relocation(id, node, context);
        Ok(context.changed())
    }

    /// Deletes a VM. A repeated request can add the deletion of the VM's files. If the host with the files is gone, a
    /// repeated request can instead cancel their deletion, which leaves the files there and frees the VM's name.
    pub(crate) fn delete_vm(
        &mut self,
        id: &VmId,
        files: Files,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let leaves_files =
            files == Files::Keep && self.vms.get(id).is_some_and(|vm| self.discard_is_futile(vm));
        let vm = self.known_vm(id)?;
        let is_requested =
            vm.deletion == Deletion::Requested && (vm.files == Files::Discard || files == Files::Keep);
        if is_requested && !leaves_files {
            return Ok(Outcome::Unchanged);
        }
        // Refuse while a lost host may still write to the VM's shared volumes. A new VM with this name would not know
        // about those writes.
        self.check_no_lost_writer(id)?;
        if files == Files::Discard {
            self.check_not_renaming(id)?;
        }
        let vm = self.known_vm(id)?;
        (vm.deletion, vm.files) = (Deletion::Requested, files);
        let runs_nowhere = vm.run.host().is_none() && vm.discards().is_none();
        self.note(context, EventKind::DeletionRequested { vm: id.clone() });
        if runs_nowhere {
            self.forget(id, context);
        }
        self.restore_name(id);
        Ok(context.changed())
    }

    pub(crate) fn forget(&mut self, id: &VmId, context: ApplyContext) {
        self.record_last_use(id);
        if let Some(vm) = self.vms.remove(id) {
            self.data.protected.remove(id);
            self.data.settings.remove(id);
            self.rollouts.pruned.remove(id);
            self.forget_routes(vm.rollout.group.as_ref().unwrap_or(id), context);
            self.forget_rollout(id, vm.rollout.group.as_ref().unwrap_or(id));
            self.retired_epoch = self.retired_epoch.max(vm.last_epoch);
            self.forget_instance(id, context);
            if vm.files == Files::Discard {
                self.data.share_hosts.remove(id);
                self.discard_volumes(id, context);
                self.discard_snapshots(id, |_, _| true, context);
            }
        }
        self.drop_unused_specs();
        self.note(context, EventKind::Deleted { vm: id.clone() });
    }

    pub(crate) fn forget_generations(&mut self, keep: u64, context: ApplyContext) -> Outcome {
        let old = forgettable(self, usize::try_from(keep).unwrap_or(usize::MAX));
        if old.is_empty() {
            return Outcome::Unchanged;
        }
        for (vm, generation) in old {
            if let Some(vm) = self.vms.get_mut(&vm) {
                vm.generations.remove(&generation);
            }
        }
        self.drop_unused_specs();
        context.changed()
    }

    /// Rolls a VM back, if possible, after its target generation has failed for `reason`. Returns `without` if there is
    /// no rollback.
    pub(crate) fn roll_back(
        &mut self,
        id: &VmId,
        reason: &str,
        without: Outcome,
        context: ApplyContext,
    ) -> Outcome {
        let Some((to, rule)) = self.vms.get(id).and_then(|vm| self.rollback_target(id, vm)) else {
            return without;
        };
        let Some(vm) = self.vms.get_mut(id) else { return without };
        set_partition_rule(vm, rule);
        let from = std::mem::replace(&mut vm.target, to);
        vm.preparing = None;
        vm.rollback = Some(Rollback { from, reason: reason.to_owned() });
        // The failures of the new generation do not count against the old one.
        vm.reset_failures();
        let vm = id.clone();
        let reason = reason.to_owned();
        self.note(context, EventKind::Rollback { vm, from, to, reason });
        context.changed()
    }
}

/// Resets a failed or held VM, or a finished or idle task, so that it runs again immediately. Returns whether it did.
pub(crate) fn reset_for_retry(vm: &mut Vm) -> bool {
    let has_ended =
        matches!(vm.run, Run::Unplaced { why: Unplaced::Failed { .. } | Unplaced::Succeeded { .. } });
    if has_ended {
        vm.reset_failures();
        vm.run = Run::Unplaced { why: Unplaced::Stopped };
    }
    let was_held = std::mem::take(&mut vm.rollout.held);
    std::mem::take(&mut vm.task.idle) || was_held || has_ended
}

#[cfg(test)]
mod tests;
