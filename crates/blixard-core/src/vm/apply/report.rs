//! Applies a host's reports about its VMs.

use std::borrow::Cow;

use blixard_model::{DaemonId, Epoch, GenerationNumber, NodeId, VmId};

use crate::apply::ApplyContext;
use crate::model::command::Outcome;
use crate::model::rejection::Rejection;
use crate::model::{
    ClusterState, Diagnosis, EventKind, Feature, HealthHistory, HealthStatus, InstanceName,
    PORTS_CHECKED_MAX, Phase, Preparing, REASON_MAX_BYTES, Restart, Run, RunDiagnosis, Switch, Unplaced, Vm,
    VmReport, cut_reason,
};
use crate::scheduler::apply::PrefetchResult;

impl ClusterState {
    /// Only the current daemon of a host may report.
    pub(crate) fn check_session(&self, node: NodeId, daemon: DaemonId) -> Result<(), Rejection> {
        let host = self.nodes.get(&node).ok_or(Rejection::UnknownNode { node })?;
        if host.session.as_ref().is_none_or(|session| session.daemon != daemon) {
            return Err(Rejection::StaleSession { node });
        }
        Ok(())
    }

    pub(crate) fn report(
        &mut self,
        Reporter { node, daemon, sequence }: Reporter,
        id: &VmId,
        epoch: Epoch,
        report: &VmReport,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        self.check_session(node, daemon)?;
        match report {
            VmReport::FilesGone => return self.files_gone(id, node, epoch, context),
            VmReport::VolumeGone { volume } => return self.volume_gone(id, volume, node, epoch, context),
            _ => {}
        }
        let id = &self.vm_of(&InstanceName::from_host(id.clone()));
        if let Some(outcome) = self.report_arrival(id, (node, epoch), report, context) {
            return Ok(outcome);
        }
        if let VmReport::Prefetched { generation, last_error } = report {
            let result = PrefetchResult { generation: *generation, last_error: last_error.as_deref() };
            return self.record_standby_copy(id, node, epoch, result, context);
        }
        let counts_exits =
            self.has(Feature::Problems) && self.vms.get(id).is_some_and(|vm| !self.is_task(vm));
        let records_boots = self.has(Feature::BootHistory);
        let report = &*self.for_task_target(id, report);
        let vm = self.known_vm(id)?;
        if !matches!(vm.run, Run::Placed { node: host, epoch: current, .. } if (host, current) == (node, epoch))
        {
            return Err(Rejection::OtherEpoch { vm: id.clone(), node, epoch });
        }
        // A delayed report must not overwrite a newer one, which the host would not send again.
        if sequence <= vm.last_report_sequence || is_late(vm, report) {
            return Err(Rejection::Overtaken { vm: id.clone() });
        }
        vm.last_report_sequence = sequence;
        // systemd restarts a guest within its placement, whose health is then pending again.
        if counts_exits
            && let VmReport::Running { generation, health: HealthStatus::Pending }
            | VmReport::Starting { generation }
            | VmReport::Failed { generation, .. } = report
        {
            vm.record_exit(*generation, context.at);
        }
        if records_boots {
            vm.record_boot(report);
        }
        match report {
            VmReport::Fetching { generation } => {
                Ok(self.reach(id, epoch, Phase::Fetching { generation: *generation }, context))
            }
            VmReport::Preparing { generation, last_error } => {
                let preparing =
                    Preparing { generation: *generation, last_error: last_error.as_deref().map(cut) };
                Ok(self.record_prefetch(id, epoch, preparing, context))
            }
            VmReport::Starting { generation } => {
                Ok(self.reach(id, epoch, Phase::Starting { generation: *generation }, context))
            }
            VmReport::Running { generation, health } => {
                Ok(self.record_running(id, (node, epoch), *generation, health, context))
            }
            VmReport::Diagnosed { generation, diagnosis } => {
                let mut found =
                    RunDiagnosis { epoch, generation: *generation, diagnosis: diagnosis.bounded() };
                found.diagnosis.has_unkept_files &= self.has(Feature::UnkeptFiles);
                Ok(self.record_diagnosis(id, found, context))
            }
            VmReport::Stopped => Ok(self.end(id, epoch, Unplaced::Stopped, context)),
            // These kinds of VM reports were already handled earlier in this function.
            VmReport::FilesGone | VmReport::VolumeGone { .. } | VmReport::Prefetched { .. } => {
                Ok(Outcome::Unchanged)
            }
            VmReport::Succeeded { generation } => {
                vm.reset_failures();
                if self.has(Feature::ShortTasks) {
                    self.mark_volumes_created(id, node, *generation);
                }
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
                let why = Unplaced::Failed {
                    reason: reason.truncated(REASON_MAX_BYTES),
                    at: context.at,
                    generation: *generation,
                    host_failed,
                };
                let outcome = self.end(id, epoch, why, context);
                Ok(if exhausted { self.roll_back(id, cut_reason(reason), outcome, context) } else { outcome })
            }
        }
    }

    /// A task may end before its host has learned of a generation that changes only settings. It must not run again.
    fn for_task_target<'a>(&self, id: &VmId, report: &'a VmReport) -> Cow<'a, VmReport> {
        let Some(vm) = self.vms.get(id).filter(|vm| self.is_task(vm)) else { return Cow::Borrowed(report) };
        let mut report = report.clone();
        if let VmReport::Succeeded { generation } | VmReport::Failed { generation, .. } = &mut report
            && self.is_same_guest(vm, *generation, vm.target)
        {
            *generation = vm.target;
        }
        Cow::Owned(report)
    }

    fn record_running(
        &mut self,
        id: &VmId,
        (node, epoch): (NodeId, Epoch),
        generation: GenerationNumber,
        health: &HealthStatus,
        context: ApplyContext,
    ) -> Outcome {
        let Some(vm) = self.vms.get(id) else { return Outcome::Unchanged };
        let is_task = self.is_task(vm);
        let is_target = generation == vm.target;
        let adopted_from = if self.can_adopt(vm, generation) { vm.run.generation() } else { None };
        // If new checks fail, the guest has not changed. It keeps its traffic, and returns to its earlier checks.
        if adopted_from.is_some() && self.is_up(vm) {
            let returns = || self.rollback_target(id, vm).map(|(to, _)| to) == adopted_from;
            match health {
                HealthStatus::Unhealthy { reason } if is_target && returns() => {
                    return self.roll_back(id, cut_reason(reason), Outcome::Unchanged, context);
                }
                // The host has yet to learn of the rollback.
                _ if !is_target => return Outcome::Unchanged,
                _ => {}
            }
        }
        let Some(vm) = self.vms.get_mut(id) else { return Outcome::Unchanged };
        let reached = Phase::Running { generation, health: bounded(health) };
        if *health == HealthStatus::Healthy
            && !matches!(&vm.run, Run::Placed { phase, .. } if *phase == reached)
        {
            // A task counts as healthy as soon as it runs, but it can still fail.
            if !is_task {
                vm.reset_failures();
            }
            vm.moves_from = vm.moves_from.filter(|&from| from == node);
            if let Some(proven) = vm.generations.get_mut(&generation) {
                proven.health_history = HealthHistory::EverHealthy;
            }
        }
        vm.came_from = None;
        // After a switch, the host knows the unit by the new generation.
        let has_switched =
            vm.is_switching() && adopted_from.is_none() && vm.run.generation() != Some(generation);
        vm.booted = if has_switched { None } else { vm.booted.or(adopted_from) };
        self.mark_volumes_created(id, node, generation);
        if *health == HealthStatus::Healthy {
            self.delete_superseded(id, context);
        }
        let outcome = self.reach(id, epoch, reached, context);
        match health {
            HealthStatus::Unhealthy { reason } if is_target => {
                self.roll_back(id, cut_reason(reason), outcome, context)
            }
            _ => outcome,
        }
    }

    fn record_diagnosis(&mut self, id: &VmId, found: RunDiagnosis, context: ApplyContext) -> Outcome {
        let Some(vm) = self.vms.get_mut(id) else { return Outcome::Unchanged };
        if let Some(generation) = vm.generations.get_mut(&found.generation) {
            let answered = generation.answered.union(&found.diagnosis.open_ports);
            generation.answered = answered.copied().take(PORTS_CHECKED_MAX).collect();
        }
        let before = vm.diagnosis().and_then(Diagnosis::summary);
        let summary = found.diagnosis.summary();
        let epoch = found.epoch;
        vm.last_diagnosis = Some(Box::new(found));
        if summary != before {
            let summary = summary.as_deref().map(cut);
            self.note(context, EventKind::GuestProblems { vm: id.clone(), epoch, summary });
        }
        context.changed()
    }

    /// Records that the host is prefetching the closure of a VM's next generation. The phase of the running generation
    /// does not change.
    fn record_prefetch(
        &mut self,
        id: &VmId,
        epoch: Epoch,
        preparing: Preparing,
        context: ApplyContext,
    ) -> Outcome {
        let Preparing { generation, last_error } = preparing.clone();
        let switches = self.vms.get(id).is_some_and(|vm| self.may_switch(vm, generation));
        match self.vms.get_mut(id) {
            Some(vm) if vm.preparing.as_ref() != Some(&preparing) => {
                vm.preparing = Some(preparing);
                vm.switch = switches.then_some(Switch::Begun).or(vm.switch);
            }
            _ => return Outcome::Unchanged,
        }
        self.note(context, EventKind::Preparing { vm: id.clone(), epoch, generation, last_error });
        context.changed()
    }

    fn reach(&mut self, id: &VmId, epoch: Epoch, reached: Phase, context: ApplyContext) -> Outcome {
        // A unit that is still starting takes a generation that changes only settings.
        let continued = self.vms.get(id).and_then(|vm| match (&vm.run, &reached) {
            (Run::Placed { phase: Phase::Starting { .. }, .. }, Phase::Starting { .. }) => {
                self.continued_generation(vm)
            }
            _ => None,
        });
        let Some(vm) = self.vms.get_mut(id) else {
            return Outcome::Unchanged;
        };
        vm.preparing = None;
        let was_switching = vm.is_switching();
        vm.switch = vm.switch.and(matches!(reached, Phase::Running { .. }).then_some(Switch::Ended));
        let before = match &mut vm.run {
            Run::Placed { phase, .. } if *phase != reached || was_switching => {
                std::mem::replace(phase, reached.clone())
            }
            _ => return Outcome::Unchanged,
        };
        if !matches!(reached, Phase::Running { .. }) {
            vm.booted = continued;
        }
        if let Phase::Running { generation, .. } = reached
            && (vm.booted.is_none() || matches!(before, Phase::Starting { .. }))
            && !was_switching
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
        if !matches!(reached, Phase::Fetching { .. })
            && let Some(node) = self.placed_on(id)
        {
            self.record_share_host(id, node, context);
        }
        self.note(context, EventKind::PhaseReached { vm: id.clone(), epoch, phase: reached });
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
            volumes.retain(|_, volume| volume.stored_on() != Some(node));
        }
        self.drop_abandoned(|owner, _, image| owner == id && image.stored_on() == Some(node));
        self.forget(id, context);
        Ok(context.changed())
    }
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
        HealthStatus::Unhealthy { reason } => {
            HealthStatus::Unhealthy { reason: reason.truncated(REASON_MAX_BYTES) }
        }
        HealthStatus::Pending | HealthStatus::Healthy => health.clone(),
    }
}

fn cut(reason: &str) -> String {
    cut_reason(reason).to_owned()
}

/// The sender and sequence number of a host's status report about a VM.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reporter {
    pub(crate) node: NodeId,
    pub(crate) daemon: DaemonId,
    pub(crate) sequence: u64,
}
