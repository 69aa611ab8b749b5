//! The lifecycle of a VM: placement, reports, start, stop and deletion. The module of
//! [`crate::model::Vm`] has a diagram of the legal transitions.

use std::collections::BTreeMap;

use blixard_types::{Epoch, NodeId, VmId};

use super::fence::in_partition;
use super::task::{count_attempt, resume_schedule};
use super::{ApplyContext, Reporter};
use crate::model::command::Outcome;
use crate::model::pending::RefusalReason;
use crate::model::rejection::{MembershipRejection, Rejection};
use crate::model::{
    ClusterState, Deletion, Departure, Desired, Eligibility, EventKind, Feature, Files, HealthHistory,
    HealthStatus, Phase, Preparing, Restart, Role, Run, Unplaced, Vm, VmReport, cut_reason,
};
use crate::rules::host;

impl ClusterState {
    fn known_vm(&mut self, vm: &VmId) -> Result<&mut Vm, Rejection> {
        self.vms.get_mut(vm).ok_or_else(|| Rejection::UnknownVm { vm: vm.clone() })
    }

    /// Places a VM on a host. This is accepted only after the VM's previous placement has ended, so that at most one
    /// host runs a VM (lease rule R8).
    pub(super) fn place(
        &mut self,
        id: &VmId,
        node: NodeId,
        epoch: Epoch,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let vm = self.vms.get(id).ok_or_else(|| Rejection::UnknownVm { vm: id.clone() })?;
        if let Run::Placed { node: host, epoch, .. } = vm.run {
            return Err(Rejection::StillPlaced { vm: id.clone(), host, epoch });
        }
        if !vm.wanted() {
            return Err(Rejection::NotWanted { vm: id.clone() });
        }
        if epoch != vm.last_epoch.next() {
            return Err(Rejection::OtherEpoch { vm: id.clone(), node, epoch });
        }
        self.check_capacity(id, vm, node)?;
        self.check_pin(id, vm, node)?;
        self.check_policy(id, vm, node)?;
        let rule = self.target_spec(vm).map(|spec| self.partition_rule(spec, Some(node))).unwrap_or_default();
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

    fn check_capacity(&self, id: &VmId, vm: &Vm, node: NodeId) -> Result<(), Rejection> {
        let host = self.nodes.get(&node).ok_or(Rejection::UnknownNode { node })?;
        let session = host.session.as_ref().filter(|_| host.roles.contains(&Role::Host));
        let session = session.ok_or(Rejection::NotAHost { node })?;
        if host.departure == Departure::Requested {
            return Err(MembershipRejection::Leaving { name: host.name.clone() }.into());
        }
        self.check_fence(vm, node, host)?;
        let spec = self.target_spec(vm).ok_or_else(|| Rejection::UnknownVm { vm: id.clone() })?;
        let fits = session.facts.capacity().fits(self.usage(node), self.needs(id, spec));
        fits.map_err(|shortage| Rejection::InsufficientCapacity { vm: id.clone(), node, shortage })
    }

    /// Checks the host against the VM's requirements again. The scheduler's plan may predate a change of the host
    /// policy, or a new generation with other requirements.
    fn check_policy(&self, id: &VmId, vm: &Vm, node: NodeId) -> Result<(), Rejection> {
        let host = self.nodes.get(&node).ok_or(Rejection::UnknownNode { node })?;
        let free = || match self.target_spec(vm) {
            Some(spec) => self.check_devices(&BTreeMap::new(), node, id, spec).map_err(RefusalReason::Device),
            None => Ok(()),
        };
        host::meets_target(self, vm, host).and_then(|()| free()).map_err(|reason| {
            let (vm, node, reason) = (id.clone(), host.name.clone(), Box::new(reason));
            Rejection::Unfit { vm, node, reason }
        })
    }

    pub(super) fn report(
        &mut self,
        Reporter { node, daemon, sequence }: Reporter,
        id: &VmId,
        epoch: Epoch,
        report: &VmReport,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let host = self.nodes.get(&node).ok_or(Rejection::UnknownNode { node })?;
        if host.session.as_ref().is_none_or(|session| session.daemon != daemon) {
            return Err(Rejection::StaleSession { node });
        }
        if *report == VmReport::FilesGone {
            return self.files_gone(id, node, epoch, context);
        }
        if let VmReport::VolumeGone { volume } = report {
            return self.volume_gone(id, volume, node, epoch, context);
        }
        if let VmReport::Prefetched { generation, last_error } = report {
            return self.copied(
                id,
                node,
                epoch,
                super::standby::PrefetchResult { generation: *generation, last_error: last_error.as_deref() },
                context,
            );
        }
        let is_task = self.vms.get(id).is_some_and(|vm| self.is_task(vm));
        let vm = self.known_vm(id)?;
        let Run::Placed { node: host, epoch: at, phase } = &vm.run else {
            return Err(Rejection::OtherEpoch { vm: id.clone(), node, epoch });
        };
        if (*host, *at) != (node, epoch) {
            return Err(Rejection::OtherEpoch { vm: id.clone(), node, epoch });
        }
        // A delayed report must not overwrite a newer one, which the host would not send again.
        if sequence <= vm.last_report_sequence || is_late(vm, report) {
            return Err(Rejection::Overtaken { vm: id.clone() });
        }
        vm.last_report_sequence = sequence;
        match report {
            VmReport::Fetching { generation } => {
                let reached = Phase::Fetching { generation: *generation };
                Ok(self.reach(id, epoch, reached, context))
            }
            VmReport::Preparing { generation, last_error } => {
                let last_error = last_error.as_deref().map(cut);
                Ok(self.prepares(id, epoch, Preparing { generation: *generation, last_error }, context))
            }
            VmReport::Starting { generation } => {
                let reached = Phase::Starting { generation: *generation };
                Ok(self.reach(id, epoch, reached, context))
            }
            VmReport::Running { generation, health } => {
                let reached = Phase::Running { generation: *generation, health: bounded(health) };
                if *health == HealthStatus::Healthy && reached != *phase {
                    // A task (a VM that runs to completion) counts as healthy as soon as it runs, but it can still
                    // fail.
                    if !is_task {
                        vm.reset_failures();
                    }
                    vm.moves_from = vm.moves_from.filter(|&from| from == node);
                    if let Some(proven) = vm.generations.get_mut(generation) {
                        proven.health_history = HealthHistory::EverHealthy;
                    }
                }
                vm.came_from = None;
                let is_target = *generation == vm.target;
                self.mark_volumes_created(id, node, *generation);
                let outcome = self.reach(id, epoch, reached, context);
                Ok(match health {
                    HealthStatus::Unhealthy { reason } if is_target => {
                        self.roll_back(id, cut_reason(reason), outcome, context)
                    }
                    _ => outcome,
                })
            }
            VmReport::Stopped => Ok(self.end(id, epoch, Unplaced::Stopped, context)),
            // These kinds of VM reports were already handled earlier in this function.
            VmReport::FilesGone | VmReport::VolumeGone { .. } | VmReport::Prefetched { .. } => {
                Ok(Outcome::Unchanged)
            }
            VmReport::Succeeded { generation } => {
                vm.reset_failures();
                let why = Unplaced::Succeeded { at: context.at, generation: *generation };
                Ok(self.end(id, epoch, why, context))
            }
            VmReport::Failed { generation, reason } | VmReport::HostFailed { generation, reason } => {
                let host_failed = matches!(report, VmReport::HostFailed { .. });
                // The failure of an older generation does not count against the generation that the VM should run now.
                if *generation == vm.target {
                    let count = if host_failed { &mut vm.host_failures } else { &mut vm.failures };
                    *count = count.saturating_add(1);
                    vm.failed_on.insert(node);
                }
                let exhausted = *generation == vm.target && self.is_exhausted(id, host_failed);
                let (at, generation) = (context.at, *generation);
                let why = Unplaced::Failed { reason: cut(reason), at, generation, host_failed };
                let outcome = self.end(id, epoch, why, context);
                Ok(if exhausted { self.roll_back(id, cut_reason(reason), outcome, context) } else { outcome })
            }
        }
    }

    /// Records that the host is prefetching the closure of a VM's next generation. The phase of the running generation
    /// does not change.
    fn prepares(&mut self, id: &VmId, epoch: Epoch, preparing: Preparing, context: ApplyContext) -> Outcome {
        let Preparing { generation, last_error } = preparing.clone();
        match self.vms.get_mut(id) {
            Some(vm) if vm.preparing.as_ref() != Some(&preparing) => vm.preparing = Some(preparing),
            _ => return Outcome::Unchanged,
        }
        self.note(context, EventKind::Preparing { vm: id.clone(), epoch, generation, last_error });
        context.changed()
    }

    fn reach(&mut self, id: &VmId, epoch: Epoch, reached: Phase, context: ApplyContext) -> Outcome {
        let Some(vm) = self.vms.get_mut(id) else {
            return Outcome::Unchanged;
        };
        vm.preparing = None;
        let before = match &mut vm.run {
            Run::Placed { phase, .. } if *phase != reached => std::mem::replace(phase, reached.clone()),
            _ => return Outcome::Unchanged,
        };
        if let Phase::Running { generation, .. } = reached
            && self.machine_version.has(Feature::StartTime)
            && !matches!(before, Phase::Running { generation: ran, .. } if ran == generation)
        {
            vm.started = Some(context.at);
        }
        if let Phase::Starting { generation } = before
            && vm.run.generation() != Some(generation)
        {
            self.mark_volumes_begun(id);
        }
        self.note(context, EventKind::PhaseReached { vm: id.clone(), epoch, phase: reached });
        context.changed()
    }

    /// Ends a VM's placement (epoch), because the VM has no process on the host, or can no longer execute there.
    pub(super) fn end(&mut self, id: &VmId, epoch: Epoch, why: Unplaced, context: ApplyContext) -> Outcome {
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
        vm.preparing = None;
        vm.run = Run::Unplaced { why };
        if vm.restart != Restart::No {
            // A requested restart runs a finished task (a VM that runs to completion) again. A move or a preemption
            // does not.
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
        self.close_run(id, context);
        context.changed()
    }

    /// Applies a host's report that it has deleted a VM's files, which completes the VM's deletion.
    fn files_gone(
        &mut self,
        id: &VmId,
        node: NodeId,
        epoch: Epoch,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let vm = self.known_vm(id)?;
        if (vm.discards(), vm.last_epoch) != (Some(node), epoch) {
            return Err(Rejection::OtherEpoch { vm: id.clone(), node, epoch });
        }
        if let Some(volumes) = self.volumes.get_mut(id) {
            volumes.retain(|_, volume| volume.node != node);
        }
        self.drop_abandoned(|of, _, image| of == id && image.node == node);
        self.forget(id, context);
        Ok(context.changed())
    }

    pub(super) fn set_desired(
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
        let again = desired == Desired::Running && reset_for_retry(vm);
        if desired == Desired::Stopped {
            (vm.moves_from, vm.preempted_by) = (None, None);
            if vm.restart == Restart::Requested {
                vm.restart = Restart::No;
            }
        } else {
            vm.kill_epoch = None;
        }
        if vm.desired == desired && !again {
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
    pub(super) fn kill_vm(&mut self, id: &VmId, context: ApplyContext) -> Result<Outcome, Rejection> {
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
    pub(super) fn restart_vm(&mut self, id: &VmId, context: ApplyContext) -> Result<Outcome, Rejection> {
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
        let asked = placed && vm.restart == Restart::No;
        if asked {
            vm.restart = Restart::Requested;
        }
        if !asked && !reset_for_retry(vm) {
            return Ok(Outcome::Unchanged);
        }
        self.track_request(id, context);
        self.note(context, EventKind::RestartRequested { vm: id.clone() });
        Ok(context.changed())
    }

    /// Starts moving a VM: a restart that is tracked until the VM is healthy on another host. The move applies only to
    /// the given placement (epoch), and only while the drain or rebalance is still running.
    pub(super) fn move_vm(
        &mut self,
        id: &VmId,
        epoch: Epoch,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let balanced = self.is_rebalanced(id, epoch);
        let drained = self.vms.get(id).and_then(|vm| self.nodes.get(&vm.run.host()?));
        let drained = drained.is_some_and(|host| matches!(host.eligibility, Eligibility::Draining { .. }));
        let vm = self.known_vm(id)?;
        let Run::Placed { node, epoch: at, .. } = vm.run else {
            return Err(Rejection::NotPlaced { vm: id.clone() });
        };
        if at != epoch {
            return Err(Rejection::OtherEpoch { vm: id.clone(), node, epoch });
        }
        if !vm.wanted() {
            return Err(Rejection::NotWanted { vm: id.clone() });
        }
        if vm.restart != Restart::No && vm.moves_from == Some(node) {
            return Ok(Outcome::Unchanged);
        }
        if !drained && !balanced {
            return Err(Rejection::NotLeaving { vm: id.clone(), node });
        }
        self.admit_move(id, node, context)?;
        let vm = self.known_vm(id)?;
        (vm.restart, vm.moves_from, vm.balances) = (vm.restart.requested(), Some(node), !drained);
        self.mark_move_started(id);
        self.note(context, EventKind::MoveRequested { vm: id.clone(), node });
        Ok(context.changed())
    }

    /// Deletes a VM. A repeated request can add the deletion of the VM's files. If the host with the files is gone, a
    /// repeated request can instead cancel their deletion, which leaves the files there and frees the VM's name.
    pub(super) fn delete_vm(
        &mut self,
        id: &VmId,
        files: Files,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let leaves_files =
            files == Files::Keep && self.vms.get(id).is_some_and(|vm| self.discard_is_futile(vm));
        let vm = self.known_vm(id)?;
        let asked =
            vm.deletion == Deletion::Requested && (vm.files == Files::Discard || files == Files::Keep);
        if asked && !leaves_files {
            return Ok(Outcome::Unchanged);
        }
        // Refuse while a lost host may still write to the VM's shared volumes. A new VM with this name would not know
        // about those writes.
        self.check_no_lost_writer(id)?;
        let vm = self.known_vm(id)?;
        (vm.deletion, vm.files) = (Deletion::Requested, files);
        let runs_nowhere = vm.run.host().is_none() && vm.discards().is_none();
        self.note(context, EventKind::DeletionRequested { vm: id.clone() });
        if runs_nowhere {
            self.forget(id, context);
        }
        Ok(context.changed())
    }

    pub(super) fn forget(&mut self, id: &VmId, context: ApplyContext) {
        if let Some(vm) = self.vms.remove(id) {
            self.network.addresses.remove(id);
            self.forget_rollout(id, vm.rollout.group.as_ref().unwrap_or(id));
            self.retired_epoch = self.retired_epoch.max(vm.last_epoch);
            if vm.files == Files::Discard {
                self.discard_volumes(id, context);
            }
        }
        self.drop_unused_specs();
        self.note(context, EventKind::Deleted { vm: id.clone() });
    }
}

/// Resets a failed or held VM, or a finished or idle task, so that it runs again immediately. Returns whether it did.
pub(super) fn reset_for_retry(vm: &mut Vm) -> bool {
    let over = Run::Unplaced { why: Unplaced::Stopped };
    let again = match &vm.run {
        Run::Unplaced { why } => matches!(why, Unplaced::Failed { .. } | Unplaced::Succeeded { .. }),
        Run::Placed { .. } => false,
    };
    if again {
        vm.reset_failures();
        vm.run = over;
    }
    let was_held = std::mem::take(&mut vm.rollout.held);
    std::mem::take(&mut vm.task.idle) || was_held || again
}

/// Whether a host's report announces a VM start that is no longer wanted. Other VMs may have taken the capacity since
/// (see docs/design/scheduling.md). The reply to the host's next heartbeat corrects the host.
fn is_late(vm: &Vm, report: &VmReport) -> bool {
    let (VmReport::Fetching { generation } | VmReport::Starting { generation }) = report else {
        return false;
    };
    let wanted = *generation == vm.target && vm.restart != Restart::Leaves;
    !wanted && vm.run.generation() != Some(*generation)
}

fn bounded(health: &HealthStatus) -> HealthStatus {
    match health {
        HealthStatus::Unhealthy { reason } => HealthStatus::Unhealthy { reason: cut(reason) },
        HealthStatus::Pending | HealthStatus::Healthy => health.clone(),
    }
}

fn cut(reason: &str) -> String {
    cut_reason(reason).to_owned()
}
