//! Decides whether a VM that a deployment has started has succeeded, has failed, or needs more time.

use std::collections::BTreeSet;

use blixard_model::{Epoch, VmId};

use super::{Action, Planner};
use crate::model::{
    Cause, Deletion, HealthStatus, Phase, Quarantine, Run, RunResult, Step, StepPhase, Unplaced, Vm,
};
use crate::vm::state::exit::without_console;

/// A VM fails if it lacks a host or its closure at two checks that are this far apart.
pub(super) const STUCK_MS: u64 = 60_000;
/// How long a host may take to react to a new generation, in addition to the VM's stop timeout.
const SILENT_MS: u64 = 60_000;

enum Verdict {
    Phase(StepPhase),
    Failed(Cause),
}

const DONE: Option<Verdict> = Some(Verdict::Phase(StepPhase::Done));

fn reported(reason: &str) -> Cause {
    Cause::Reported(without_console(reason))
}

impl Planner<'_> {
    /// `needed` has the units that others are updated after.
    pub(super) fn judge(&mut self, number: u64, id: &VmId, step: &Step, needed: &BTreeSet<&VmId>) {
        if step.is_finished() {
            return;
        }
        let verdict = match self.state.vms.get(id).filter(|vm| !step.deleted && vm.deletion == Deletion::Keep)
        {
            None => DONE,
            Some(_) if step.phase == StepPhase::Waiting => None,
            Some(_) if step.goal().is_none() => DONE,
            Some(_) if self.state.booting_goal(id).is_some() => self.judge_second_instance(id, step),
            Some(vm) if step.goal() != Some(vm.target) => {
                let cause =
                    vm.rollback.as_ref().map_or(Cause::Unstable, |rollback| reported(&rollback.reason));
                Some(Verdict::Failed(cause))
            }
            Some(vm) if self.state.is_task(vm) => self.judge_task(id, vm, step, needed.contains(id)),
            Some(vm) => self.judge_service(id, vm, step),
        };
        self.plan.actions.extend(verdict.map(|verdict| match verdict {
            Verdict::Phase(phase) => Action::SetPhase(number, id.clone(), phase),
            Verdict::Failed(cause) => Action::Fail(number, id.clone(), cause),
        }));
    }

    /// Only decides whether the instance is stuck. `apply` acts on its health as soon as that is reported.
    fn judge_second_instance(&mut self, id: &VmId, step: &Step) -> Option<Verdict> {
        let (name, second) = self.state.booting_goal(id)?;
        let is_placed = |vm: &Vm| vm.run.host().is_some();
        let is_queued = !is_placed(second) && self.state.passing_instances().any(is_placed);
        if is_queued { None } else { self.judge_progress(name, second, step) }
    }

    /// A deployment waits for the result of a task only if other VMs are updated after it.
    fn judge_task(&mut self, id: &VmId, vm: &Vm, step: &Step, is_needed: bool) -> Option<Verdict> {
        match self.state.run_result(vm) {
            _ if self.state.active_schedule(vm).is_some() => DONE,
            Some(RunResult::Failed { reason, .. }) => Some(Verdict::Failed(Cause::Reported(reason))),
            Some(RunResult::Succeeded | RunResult::Cancelled) => DONE,
            None if !is_needed && self.state.runs_healthy(vm) => DONE,
            None => self.judge_progress(id, vm, step),
        }
    }

    fn judge_service(&mut self, id: &VmId, vm: &Vm, step: &Step) -> Option<Verdict> {
        if !vm.wanted() {
            return DONE;
        }
        if let Some(reason) = self.failure_of(id, vm) {
            return Some(Verdict::Failed(reported(reason)));
        }
        let is_healthy = self.state.runs_healthy(vm);
        let is_undisturbed =
            |epoch: Epoch| vm.last_epoch == epoch && vm.should_keep_placement() && !self.state.is_offline(vm);
        match step.phase {
            StepPhase::Healthy { since, epoch } if is_undisturbed(epoch) && vm.run.host().is_some() => {
                if !is_healthy || vm.started.is_some_and(|started| started > since) {
                    return Some(Verdict::Failed(Cause::Unstable));
                }
                // No log before version 11 has a diagnosis.
                let is_recovering = vm.diagnosis().is_some_and(|diagnosis| diagnosis.is_recovering);
                if self.has_passed(since, self.min_healthy(id, step)) && !is_recovering { DONE } else { None }
            }
            // The VM was moved, restarted or lost with its host. That is not the fault of its generation.
            StepPhase::Healthy { .. } => {
                Some(Verdict::Phase(StepPhase::Started { at: self.now, stuck: false }))
            }
            _ if is_healthy && self.min_healthy(id, step) == 0 => DONE,
            // A restarted daemon judges the health of its VMs again, so wait for its first report.
            _ if is_healthy && vm.last_report_sequence == 0 => None,
            _ if is_healthy => {
                let since = vm.started.map_or(self.now, |started| started.max(self.now));
                Some(Verdict::Phase(StepPhase::Healthy { since, epoch: vm.last_epoch }))
            }
            _ => self.judge_progress(id, vm, step),
        }
    }

    /// The reason for which a service's target generation has failed.
    pub(super) fn failure_of<'v>(&self, id: &VmId, vm: &'v Vm) -> Option<&'v str> {
        match &vm.run {
            Run::Unplaced { why: Unplaced::Failed { generation, reason, .. } } => {
                let is_final = vm.tries() > 0 && !self.state.awaits_last_attempt(id, vm);
                (*generation == vm.target && is_final).then_some(reason)
            }
            Run::Placed { phase: Phase::Running { generation, health }, .. } => match health {
                HealthStatus::Unhealthy { reason } if *generation == vm.target => Some(reason),
                _ => None,
            },
            _ => None,
        }
    }

    /// Fails a VM that cannot begin to start. A VM that starts has its own health deadline.
    fn judge_progress(&mut self, id: &VmId, vm: &Vm, step: &Step) -> Option<Verdict> {
        let StepPhase::Started { at, stuck } = step.phase else { return None };
        let is_excused = self.state.is_offline(vm) || self.state.fencing.quarantine == Quarantine::Waiting;
        let cause = match &vm.run {
            // No log before version 10 has an operation, and none before version 11 a blocker.
            _ if is_excused || self.state.held_by(id).is_some() || self.state.blocker(id).is_some() => None,
            // A failed task waits for its next attempt.
            Run::Unplaced { why: Unplaced::Failed { host_failed: false, .. } } if vm.tries() > 0 => None,
            Run::Unplaced { why: Unplaced::Failed { reason, .. } } if vm.tries() > 0 => {
                Some(reported(reason))
            }
            Run::Unplaced { .. } => Some(Cause::NoHost),
            Run::Placed { .. } => {
                vm.preparing.as_ref().and_then(|next| next.last_error.as_deref()).map(reported)
            }
        };
        let restarted = |stuck| Some(Verdict::Phase(StepPhase::Started { at: self.now, stuck }));
        let marked = restarted(true);
        let cleared = restarted(false);
        match cause {
            None if stuck => cleared,
            None => None,
            Some(_) if !self.has_passed(at, STUCK_MS) => None,
            Some(cause) if stuck => Some(Verdict::Failed(cause)),
            Some(_) => marked,
        }
    }

    /// How long a VM must stay healthy. A revert does not wait, because its generation has run before.
    pub(super) fn min_healthy(&self, id: &VmId, step: &Step) -> u64 {
        if step.reverts || self.state.is_cosmetic(id, step) { 0 } else { self.state.min_healthy(id) }
    }

    /// Whether a VM's host is lost, or has not reacted to the step. A host without a lease is never declared lost.
    pub(super) fn is_unreachable(&mut self, vm: &Vm, step: &Step) -> bool {
        let surges = step.goal() != Some(vm.target) && !self.state.rollouts.surges.is_empty();
        let is_ignored = vm.run.host().is_some()
            && vm.run.generation() != step.goal()
            && vm.preparing.is_none()
            && !surges;
        let stop_ms = self.state.spec_that_runs(vm).map_or(0, blixard_model::Definition::stop_timeout);
        match step.phase {
            _ if self.state.is_offline(vm) => true,
            StepPhase::Started { at, .. } => is_ignored && self.has_passed(at, stop_ms + SILENT_MS),
            _ => false,
        }
    }
}
