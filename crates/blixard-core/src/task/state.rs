//! The runs of a task. A run lasts from its start to its result, and includes the retries of failed attempts.

use blixard_model::definition::Schedule;
use blixard_model::{GenerationNumber, NodeId, Revision};
use serde::{Deserialize, Serialize};

use crate::model::{ClusterState, Deletion, Desired, Principal, Vm};
use crate::time::UnixMillis;

/// Number of runs kept per task.
pub const RUNS_KEPT: usize = 20;

/// The part of a VM's record that only tasks use.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TaskState {
    /// The most recent runs, oldest first. Only the last one can be in progress.
    pub runs: Vec<TaskRun>,
    /// Whether the task must not run until its next run starts: it was cancelled, or deployed with a schedule.
    pub idle: bool,
    /// No due time up to this time starts a run. `None` if the task has no schedule.
    pub scheduled_until: Option<UnixMillis>,
    /// Number of due times that were skipped because a run was in progress.
    pub skipped: u64,
}

/// One run of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TaskRun {
    /// Starts at 1 for each task.
    pub number: u64,
    pub trigger: Trigger,
    pub by: Option<Principal>,
    /// The revision that started the run.
    pub revision: Revision,
    pub started: UnixMillis,
    /// The generation of the latest attempt.
    pub generation: GenerationNumber,
    /// Number of placements.
    pub attempts: u32,
    /// The host of the latest attempt.
    pub node: Option<NodeId>,
    /// `None` while the run is in progress.
    pub end: Option<RunEnd>,
    /// The arguments that replace the spec's. Set only from state machine version 10, like the following fields.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub arguments: Vec<String>,
    /// When the spec's `timeoutMs` expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline: Option<UnixMillis>,
    /// Whether the run is being stopped, or was stopped, because of its deadline.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub timed_out: bool,
}

/// What started a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Trigger {
    Deployment,
    /// `task run`, `vm start` or another request of a user.
    Request,
    Schedule {
        due: UnixMillis,
    },
}

/// When and how a run ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RunEnd {
    pub at: UnixMillis,
    pub result: RunResult,
}

/// The result of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RunResult {
    Succeeded,
    /// All attempts failed, or the run timed out. `status` is the exit status of the last attempt, if it has one.
    Failed {
        status: Option<i32>,
        reason: String,
    },
    /// The task was cancelled, stopped or turned into a service before it had a result.
    Cancelled,
}

/// What a command for tasks did.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TaskChange {
    Started,
    /// A due time was skipped, because a run was in progress.
    Skipped,
    Cancelled,
    TimedOut,
}

impl TaskChange {
    /// The kind of the event in the API.
    pub const fn event_name(self) -> &'static str {
        match self {
            Self::Started => "task-started",
            Self::Skipped => "task-skipped",
            Self::Cancelled => "task-cancelled",
            Self::TimedOut => "task-timed-out",
        }
    }
}

impl TaskState {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub fn current(&self) -> Option<&TaskRun> {
        self.runs.last().filter(|run| run.end.is_none())
    }

    pub(crate) fn current_mut(&mut self) -> Option<&mut TaskRun> {
        self.runs.last_mut().filter(|run| run.end.is_none())
    }

    /// The run with this number, if it is still kept.
    pub fn run(&self, number: u64) -> Option<&TaskRun> {
        self.runs.iter().find(|run| run.number == number)
    }
}

impl Vm {
    /// When the run in progress times out. `None` if it has no timeout, or is already being stopped.
    pub fn run_deadline(&self) -> Option<UnixMillis> {
        if self.wanted() { self.task.current()?.deadline } else { None }
    }
}

impl ClusterState {
    /// A task's schedule, and the time after which its next due time lies. `None` if the VM has no schedule, is stopped
    /// or is being deleted.
    pub fn active_schedule(&self, vm: &Vm) -> Option<(&Schedule, UnixMillis)> {
        let until = vm.task.scheduled_until?;
        let is_active = vm.desired == Desired::Running && vm.deletion == Deletion::Keep && !vm.rollout.held;
        is_active.then_some((self.target_spec(vm)?.schedule.as_ref()?, until))
    }

    /// The task's `timeoutMs`, if a clock that was ahead has dated the deadline of its run.
    pub fn misdated_timeout_ms(&self, vm: &Vm, now: UnixMillis) -> Option<u64> {
        let timeout_ms = self.target_spec(vm)?.timeout_ms?;
        vm.run_deadline()?.is_future(self.present(now).plus(timeout_ms)).then_some(timeout_ms)
    }

    /// Whether the VM is a task without a schedule. Returning it to an earlier generation would run that again.
    pub(crate) fn runs_once(&self, vm: &Vm) -> bool {
        self.is_task(vm) && self.target_spec(vm).is_some_and(|spec| spec.schedule.is_none())
    }
}
