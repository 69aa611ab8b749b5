//! Starts, cancels and records the runs of tasks. Before state machine version 8, nothing here changes the state.
//!
//! A run is in progress while the task is placed, or waits to be placed. The leader computes due times, so this module
//! uses no time zone data.

use blixard_model::definition::{Schedule, arguments_problem};
use blixard_model::{GenerationNumber, NodeId, VmId};

use crate::apply::ApplyContext;
use crate::model::command::{Outcome, TaskCommand};
use crate::model::rejection::{Rejection, TaskRejection};
use crate::model::{
    ClusterState, Deletion, Desired, EventKind, Feature, RUNS_KEPT, Restart, Run, RunEnd, RunResult,
    TaskChange, TaskRun, Trigger, Unplaced, Vm,
};
use crate::time::UnixMillis;
use crate::vm::apply::reset_for_retry;

impl ClusterState {
    pub(crate) fn change_task(
        &mut self,
        command: &TaskCommand,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        if !self.has(Feature::TaskRuns) {
            return Err(TaskRejection::Unsupported.into());
        }
        let (TaskCommand::Run { vm: id, .. }
        | TaskCommand::Cancel { vm: id }
        | TaskCommand::Fire { vm: id, .. }
        | TaskCommand::TimeOut { vm: id }) = command;
        let vm = self.existing_vm(id)?;
        if !self.is_task(vm) {
            return Err(TaskRejection::NotATask { vm: id.clone() }.into());
        }
        if vm.deletion == Deletion::Requested {
            return Err(Rejection::BeingDeleted { vm: id.clone() });
        }
        let in_progress = self.run_result(vm).is_none();
        let change = match command {
            TaskCommand::Run { .. } if !self.accepts_runs(vm) => {
                return Err(TaskRejection::Stopped { vm: id.clone() }.into());
            }
            TaskCommand::Run { .. } if in_progress => {
                return Err(TaskRejection::InProgress { vm: id.clone() }.into());
            }
            TaskCommand::Run { arguments, .. } => {
                self.check_arguments(id, vm, arguments)?;
                if let Some(vm) = self.vms.get_mut(id) {
                    vm.desired = Desired::Running;
                }
                let change = self.start_run(id, Trigger::Request, context);
                if let Some(run) = self.vms.get_mut(id).and_then(|vm| vm.task.current_mut()) {
                    run.arguments.clone_from(arguments);
                }
                change
            }
            TaskCommand::TimeOut { .. }
                if vm.run_deadline().is_none_or(|deadline| context.at < deadline)
                    && self.misdated_timeout_ms(vm, context.at).is_none() =>
            {
                return Err(TaskRejection::NotDue { vm: id.clone() }.into());
            }
            TaskCommand::TimeOut { .. } => {
                if let Some(run) = self.vms.get_mut(id).and_then(|vm| vm.task.current_mut()) {
                    run.timed_out = true;
                }
                self.cancel_run(id, context);
                TaskChange::TimedOut
            }
            TaskCommand::Cancel { .. } if !in_progress => {
                return Err(TaskRejection::NotInProgress { vm: id.clone() }.into());
            }
            TaskCommand::Cancel { .. } => self.cancel_run(id, context),
            TaskCommand::Fire { generation, due, .. } => {
                // A corrected clock can reach a due time a second time.
                let has_run = self.has(Feature::FutureTimes)
                    && vm.task.runs.iter().any(|run| run.trigger == Trigger::Schedule { due: *due });
                self.accept_due_time(id, *generation, *due, in_progress && !has_run, context.at)?;
                if has_run {
                    return Ok(context.changed());
                }
                if in_progress {
                    TaskChange::Skipped
                } else {
                    self.start_run(id, Trigger::Schedule { due: *due }, context)
                }
            }
        };
        self.note(context, EventKind::Task { vm: id.clone(), change });
        Ok(context.changed())
    }

    fn check_arguments(&self, id: &VmId, vm: &Vm, arguments: &[String]) -> Result<(), TaskRejection> {
        if !arguments.is_empty() && self.target_spec(vm).is_none_or(|spec| spec.arguments.is_none()) {
            return Err(TaskRejection::NoArguments { vm: id.clone() });
        }
        let invalid =
            |problem: &str| TaskRejection::InvalidArguments { vm: id.clone(), problem: problem.to_owned() };
        arguments_problem(arguments).map(invalid).map_or(Ok(()), Err)
    }

    fn accept_due_time(
        &mut self,
        id: &VmId,
        generation: GenerationNumber,
        due: UnixMillis,
        is_skipped: bool,
        now: UnixMillis,
    ) -> Result<(), TaskRejection> {
        let present = self.present(now);
        let is_next = |until: UnixMillis| due > until || until.is_future(present) && due <= now;
        let vm = self.vms.get(id).filter(|vm| vm.target == generation);
        let is_due = vm.and_then(|vm| self.active_schedule(vm)).is_some_and(|(_, until)| is_next(until));
        let vm = match self.vms.get_mut(id) {
            Some(vm) if is_due => vm,
            _ => return Err(TaskRejection::NotDue { vm: id.clone() }),
        };
        vm.task.scheduled_until = Some(due);
        vm.task.skipped += u64::from(is_skipped);
        Ok(())
    }

    fn start_run(&mut self, id: &VmId, trigger: Trigger, context: ApplyContext) -> TaskChange {
        if let Some(vm) = self.vms.get_mut(id) {
            reset_for_retry(vm);
            vm.reset_failures();
        }
        self.open_run(id, trigger, context);
        TaskChange::Started
    }

    fn cancel_run(&mut self, id: &VmId, context: ApplyContext) -> TaskChange {
        // A run that began before version 8 has no record yet.
        self.open_run(id, Trigger::Deployment, context);
        if let Some(vm) = self.vms.get_mut(id) {
            (vm.task.idle, vm.moves_from, vm.preempted_by) = (true, None, None);
            if vm.restart == Restart::Requested {
                vm.restart = Restart::No;
            }
        }
        self.close_run(id, context);
        TaskChange::Cancelled
    }

    /// Records the start of a run, if the task should be running and has no recorded run in progress.
    pub(crate) fn open_run(&mut self, id: &VmId, trigger: Trigger, context: ApplyContext) {
        let starts = |vm: &Vm| vm.wanted() && vm.task.current().is_none() && self.run_result(vm).is_none();
        if !self.has(Feature::TaskRuns) || !self.vms.get(id).is_some_and(starts) {
            return;
        }
        let deadline = self.deadline_from(id, context.at);
        let Some(vm) = self.vms.get_mut(id) else { return };
        let runs = &mut vm.task.runs;
        let number = runs.last().map_or(1, |last| last.number + 1);
        if runs.len() >= RUNS_KEPT {
            runs.remove(0);
        }
        runs.push(TaskRun {
            number,
            trigger,
            by: context.by,
            revision: context.revision,
            started: context.at,
            generation: vm.target,
            attempts: u32::from(vm.run.host().is_some()),
            node: vm.run.host(),
            end: None,
            arguments: Vec::new(),
            deadline,
            timed_out: false,
        });
    }

    fn timeout_of(&self, id: &VmId) -> Option<u64> {
        self.target_spec_of(id)?.timeout_ms
    }

    fn deadline_from(&self, id: &VmId, start: UnixMillis) -> Option<UnixMillis> {
        Some(UnixMillis(start.0.saturating_add(self.timeout_of(id)?)))
    }

    /// Records a run that has timed out as a failure of the VM, once it has stopped. A success that was reported in the
    /// meantime stands.
    fn fail_timed_out_run(&mut self, id: &VmId, at: UnixMillis) {
        let has_stopped = |vm: &Vm| {
            let timed_out = vm.task.current().is_some_and(|run| run.timed_out && run.generation == vm.target);
            timed_out && vm.run.host().is_none() && !vm.is_done()
        };
        if !self.vms.get(id).is_some_and(has_stopped) {
            return;
        }
        let reason = format!("timed out after {}s", self.timeout_of(id).unwrap_or_default().div_ceil(1000));
        let Some(vm) = self.vms.get_mut(id) else { return };
        vm.run = Run::Unplaced {
            why: Unplaced::Failed { reason: reason.into(), at, generation: vm.target, host_failed: false },
        };
        (vm.failures, vm.task.idle) = (vm.failures.max(1), false);
    }

    /// Records the result of the run in progress, if it has one now.
    pub(crate) fn close_run(&mut self, id: &VmId, context: ApplyContext) {
        self.fail_timed_out_run(id, context.at);
        let vm = self.vms.get(id).filter(|vm| vm.task.current().is_some());
        let Some(result) = vm.and_then(|vm| self.run_result(vm)) else { return };
        if let Some(run) = self.vms.get_mut(id).and_then(|vm| vm.task.current_mut()) {
            run.end = Some(RunEnd { at: context.at, result });
        }
    }

    /// Updates a task's runs after a request that may have started or stopped it.
    pub(crate) fn track_request(&mut self, id: &VmId, context: ApplyContext) {
        self.close_run(id, context);
        self.open_run(id, Trigger::Request, context);
    }

    /// Updates a task's runs and schedule after it got a new generation. `before` is the previous one's schedule.
    pub(crate) fn track_generation(&mut self, id: &VmId, before: Option<&Schedule>, context: ApplyContext) {
        if !self.has(Feature::TaskRuns) {
            return;
        }
        let schedule = self.schedule_of(id);
        let Some(vm) = self.vms.get_mut(id) else { return };
        // An unchanged schedule keeps its position, so that a deployment does not drop a due time.
        if schedule.as_ref() != before {
            vm.task.scheduled_until = schedule.as_ref().map(|_| context.at);
        }
        if schedule.is_none() {
            vm.task.idle = false;
        }
        cancel_run_with_arguments(vm, context.at);
        await_schedule(vm);
        self.close_run(id, context);
        let deadline = self.deadline_from(id, context.at);
        if let Some(vm) = self.vms.get_mut(id)
            && let Some(run) = vm.task.current_mut().filter(|run| run.generation != vm.target)
        {
            // The run starts again, with the whole timeout of the new generation.
            let timed_out = std::mem::take(&mut run.timed_out);
            (run.generation, run.deadline) = (vm.target, deadline);
            vm.task.idle &= !timed_out;
        }
        self.open_run(id, Trigger::Deployment, context);
    }

    pub(crate) fn schedule_of(&self, id: &VmId) -> Option<Schedule> {
        self.target_spec_of(id)?.schedule.clone()
    }
}

/// Ends a run with its own arguments when the generation changes. The new generation may read them differently, and a
/// deployment must not take such a run for its own.
fn cancel_run_with_arguments(vm: &mut Vm, at: UnixMillis) {
    let is_outdated = |run: &&mut TaskRun| run.generation != vm.target && !run.arguments.is_empty();
    let Some(run) = vm.task.current_mut().filter(is_outdated) else { return };
    run.end = Some(RunEnd { at, result: RunResult::Cancelled });
    if vm.run.host().is_some() {
        vm.restart = vm.restart.requested();
    }
}

/// Keeps a scheduled task without a run in progress from starting before its next due time.
pub(crate) fn await_schedule(vm: &mut Vm) {
    if vm.task.scheduled_until.is_some() && vm.task.current().is_none() {
        vm.task.idle = true;
    }
}

/// Drops the due times that passed while a task was stopped.
pub(crate) fn resume_schedule(vm: &mut Vm, now: UnixMillis) {
    vm.task.scheduled_until = vm.task.scheduled_until.map(|until| until.max(now));
}

/// Counts a placement as an attempt of the run in progress.
pub(crate) fn count_attempt(vm: &mut Vm, node: NodeId) {
    if let Some(run) = vm.task.current_mut() {
        (run.attempts, run.node) = (run.attempts.saturating_add(1), Some(node));
    }
}

#[cfg(test)]
mod tests;
