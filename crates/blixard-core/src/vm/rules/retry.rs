//! When a failed VM is retried, and when the run of a task has its result.

use blixard_model::definition::VmKind;

use crate::model::{ClusterState, Run, RunResult, Unplaced, Vm};
use crate::time::UnixMillis;
use crate::vm::state::exit::without_console;
use crate::vm::state::pending::WaitingOn;

/// Delay before a failed service VM is placed again. It doubles with each consecutive failure. A task's spec sets its
/// own delay.
pub const BACKOFF_FIRST_MS: u64 = 10_000;

/// Maximum delay before a failed VM is placed again.
pub const BACKOFF_MAX_MS: u64 = 300_000;

/// Number of consecutive failures after which a service VM is not retried until an operator starts or redeploys it.
pub const FAILURES_MAX: u32 = 5;

/// How a failed VM is retried.
pub(crate) struct RetryPolicy {
    /// Number of consecutive failures after which the VM is not retried until an operator starts or redeploys it.
    pub(crate) attempts: u32,
    /// The delay before the first retry of a failed VM. It doubles with each failure.
    first_ms: u64,
}

pub(crate) fn retry_policy(state: &ClusterState, vm: &Vm) -> RetryPolicy {
    match state.target_spec(vm) {
        Some(spec) if spec.kind == VmKind::Task => {
            let timed_out = vm.task.runs.last().is_some_and(|run| run.timed_out);
            let attempts = if timed_out { 1 } else { spec.restart.burst };
            RetryPolicy { attempts, first_ms: spec.restart.delay_ms }
        }
        _ => RetryPolicy { attempts: FAILURES_MAX, first_ms: BACKOFF_FIRST_MS },
    }
}

/// What a failed VM waits for before it is retried.
pub(crate) fn backoff(state: &ClusterState, vm: &Vm, now: UnixMillis) -> Option<WaitingOn> {
    let Run::Unplaced { why: Unplaced::Failed { at, host_failed, .. } } = &vm.run else {
        return None;
    };
    // A new generation resets the VM's failure count, so it is tried immediately.
    let failures = vm.failures;
    let tried = vm.tries();
    if tried == 0 {
        return None;
    }
    let RetryPolicy { attempts, first_ms } = retry_policy(state, vm);
    // A failure that is the host's fault, such as a full disk, may clear at any time, so the VM is retried without an
    // operator.
    if failures >= attempts && !host_failed {
        return Some(WaitingOn::Operator { failures });
    }
    let doubled = first_ms.saturating_mul(1 << (tried - 1).min(20));
    let pause = doubled.min(BACKOFF_MAX_MS.max(first_ms));
    if at.is_future(now) {
        return None;
    }
    let until = UnixMillis(at.0.saturating_add(pause));
    (now < until).then_some(WaitingOn::Backoff { failures: tried, until })
}

impl ClusterState {
    /// Whether `task run` may start this task. Starting a stopped one would also resume its schedule.
    pub fn accepts_runs(&self, vm: &Vm) -> bool {
        let has_schedule = self.target_spec(vm).is_some_and(|spec| spec.schedule.is_some());
        vm.desired != crate::model::Desired::Stopped
            || !has_schedule && self.has(crate::model::Feature::RunWhileStopped)
    }

    /// The result of a task's latest run, or `None` while it is in progress.
    pub(crate) fn run_result(&self, vm: &Vm) -> Option<RunResult> {
        match &vm.run {
            _ if !self.is_task(vm) => Some(RunResult::Cancelled),
            Run::Placed { .. } => None,
            Run::Unplaced { .. } if vm.is_done() => Some(RunResult::Succeeded),
            Run::Unplaced { why: Unplaced::Failed { reason, host_failed: false, .. } }
                if vm.failures >= retry_policy(self, vm).attempts =>
            {
                Some(RunResult::Failed { status: vm.exit_status(), reason: without_console(reason) })
            }
            Run::Unplaced { .. } => (!vm.wanted()).then_some(RunResult::Cancelled),
        }
    }
}
