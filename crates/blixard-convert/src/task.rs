//! Converts the runs of tasks.

use blixard_core::model::{ClusterState, RunResult, TaskRun, Trigger};
use blixard_core::vm::state::pending::WaitingOn;
use blixard_model::VmId;

use crate::v1::{self, TaskRunStatus, TaskTrigger};

/// Converts a run of a task to its client API form. `waiting` is the scheduler's reason for not placing the task.
pub fn task_run_view(
    state: &ClusterState,
    id: &VmId,
    run: &TaskRun,
    waiting: Option<&WaitingOn>,
) -> v1::TaskRun {
    let is_placed = state.vms.get(id).is_some_and(|vm| vm.run.host().is_some());
    let (status, exit_status, reason) = match run.end.as_ref().map(|end| &end.result) {
        None if is_placed => (TaskRunStatus::Running, None, String::new()),
        None => (TaskRunStatus::Pending, None, waiting.map_or_default(ToString::to_string)),
        Some(RunResult::Succeeded) => (TaskRunStatus::Succeeded, Some(0), String::new()),
        Some(RunResult::Failed { status, reason }) => (TaskRunStatus::Failed, *status, reason.clone()),
        Some(RunResult::Cancelled) => (TaskRunStatus::Cancelled, None, String::new()),
    };
    let (trigger, due_ms) = match run.trigger {
        Trigger::Deployment => (TaskTrigger::Deployment, None),
        Trigger::Request => (TaskTrigger::Request, None),
        Trigger::Schedule { due } => (TaskTrigger::Schedule, Some(due.0)),
    };
    v1::TaskRun {
        vm: id.to_string(),
        number: run.number,
        status: status.into(),
        trigger: trigger.into(),
        by: run.by.map_or_default(|by| by.named(state)),
        generation: run.generation.0,
        attempts: run.attempts,
        node: run.node.map_or_default(|node| state.name_of(node)),
        due_ms,
        started_at_ms: run.started.0,
        ended_at_ms: run.end.as_ref().map(|end| end.at.0),
        exit_status,
        reason,
        arguments: run.arguments.clone(),
    }
}
