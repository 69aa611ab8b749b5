//! How a VM's run ended.
//!
//! A guest that was killed because it did not shut down on request is reported as `Failed` with generation 0, which no
//! VM has. Every released server applies that as the end of the epoch, stores the reason, and counts no failure.
//!
//! The state also has the recent exits of a service that had finished booting. Each restart may succeed, so its status
//! does not show them.

use std::fmt;

use blixard_model::codec::console::first_line;
use blixard_model::{FailureCause, FailureReason, GenerationNumber};

use crate::model::{EventKind, HealthStatus, Phase, Run, Unplaced, Vm};
use crate::time::UnixMillis;
pub use blixard_model::codec::console::{CONSOLE_TAIL, split_console};

/// How a process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessExit {
    Status(i32),
    Signal(i32),
    OutOfMemory,
}

impl ProcessExit {
    pub const fn cause(self) -> FailureCause {
        match self {
            Self::Status(status) => FailureCause::Exited(status),
            Self::Signal(_) | Self::OutOfMemory => FailureCause::Other,
        }
    }
}

impl fmt::Display for ProcessExit {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(_) => out.write_str(&self.cause().words()),
            Self::OutOfMemory => out.write_str(
                "killed for lack of memory: its host had none left, or its hypervisor needs more \
                 `resources.overheadMib`",
            ),
            Self::Signal(6) => out.write_str("killed by signal 6 (SIGABRT)"),
            Self::Signal(9) => out.write_str("killed by signal 9 (SIGKILL)"),
            Self::Signal(11) => out.write_str("killed by signal 11 (SIGSEGV)"),
            Self::Signal(15) => out.write_str("killed by signal 15 (SIGTERM)"),
            Self::Signal(signal) => write!(out, "killed by signal {signal}"),
        }
    }
}

/// The failure that a host reports for a guest that it has killed.
pub fn kill_report(why: &str) -> FailureReason {
    FailureReason::new(FailureCause::Killed, FailureCause::Killed.words() + why)
}

/// Maximum length of the failure reason in the record of a run or a deployment, in characters.
const RECORDED_REASON_MAX: usize = 200;

/// The first line of a failure reason, for records that viewers may read. They may not read a console.
pub(crate) fn without_console(reason: &str) -> String {
    first_line(reason).chars().take(RECORDED_REASON_MAX).collect()
}

/// The placeholder generation number in a host's report about a VM that it was asked to stop.
pub(crate) const STOPPED_ON_REQUEST: GenerationNumber = GenerationNumber(0);

impl EventKind {
    /// Why the guest was killed, if this event records a stop that was a kill.
    pub fn kill_reason(&self) -> Option<&str> {
        match self {
            Self::Failed { reason, .. } if reason.has_cause(FailureCause::Killed) => Some(reason),
            _ => None,
        }
    }
}

/// So many exits within [`CRASH_LOOP_MS`] are a crash loop, as for the alert `BlixardVmRestarting`.
pub const CRASH_LOOP_COUNT: usize = 4;
pub const CRASH_LOOP_MS: u64 = 15 * 60_000;

impl Vm {
    /// The exit status of the VM's last run, if it has succeeded or failed and the status is known.
    pub fn exit_status(&self) -> Option<i32> {
        match &self.run {
            Run::Unplaced { why: Unplaced::Succeeded { .. } } => Some(0),
            Run::Unplaced { why: Unplaced::Failed { reason, .. } } => reason.exit_status(),
            _ => None,
        }
    }

    /// Why the guest was killed, if the VM has no host and its last stop was a kill.
    pub fn kill_reason(&self) -> Option<&str> {
        match &self.run {
            Run::Unplaced { why: Unplaced::Failed { reason, generation: STOPPED_ON_REQUEST, .. } } => {
                Some(reason)
            }
            _ => None,
        }
    }

    /// Call this before the phase changes.
    pub(crate) fn record_exit(&mut self, exited: GenerationNumber, at: UnixMillis) {
        let Run::Placed { phase: Phase::Running { generation, health }, .. } = &self.run else { return };
        if *generation == exited
            && *health != HealthStatus::Pending
            && !health.is_paused()
            && self.should_keep_placement()
        {
            self.exits.insert(0, (exited, at));
            self.exits.truncate(CRASH_LOOP_COUNT);
        }
    }

    pub fn keeps_crashing(&self, now: UnixMillis) -> bool {
        let recent = self
            .exits
            .iter()
            .filter(|(exited, at)| *exited == self.target && at.is_recent(now, CRASH_LOOP_MS));
        recent.count() == CRASH_LOOP_COUNT
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fencing::assignment::Intent;
    use crate::fixture::{Cluster, desired, failed, place, report, restart, spec, starting, vm};
    use crate::model::Desired;
    use crate::model::command::Command;
    use crate::scheduler;

    fn started() -> Cluster {
        let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
        cluster.deploy("web", "a", spec(100));
        cluster.ok(place("web", 1, 1));
        cluster.ok(report(1, "web", 1, starting(1)));
        cluster
    }

    fn reasons(cluster: &Cluster) -> [Option<&str>; 2] {
        let event = cluster.state.events.iter().next_back().unwrap();
        [cluster.vm("web").kill_reason(), event.kind.kill_reason()]
    }

    #[test]
    fn kill_is_recorded_but_not_counted_as_a_failure() {
        let mut cluster = started();
        cluster.ok(desired("web", Desired::Stopped));
        cluster.ok(report(1, "web", 1, failed(0, &kill_report("timeout"))));
        assert_eq!(reasons(&cluster), [Some("killed without a clean shutdown: timeout"); 2]);
        assert_eq!(cluster.vm("web").tries(), 0);
    }

    #[test]
    fn restart_after_a_kill_has_no_backoff() {
        let mut cluster = started();
        cluster.ok(restart("web"));
        cluster.ok(report(1, "web", 1, failed(0, &kill_report("timeout"))));
        assert!(cluster.vm("web").wanted());
        assert_eq!(scheduler::plan(&cluster.state, cluster.at).waiting.get(&vm("web")), None);
    }

    #[test]
    fn ordinary_failure_is_not_a_kill() {
        let mut cluster = started();
        cluster.ok(report(1, "web", 1, failed(1, "exit status 1")));
        assert_eq!(reasons(&cluster), [None; 2]);
    }

    #[test]
    fn forced_stop_applies_until_next_start() {
        let mut cluster = started();
        cluster.ok(desired("web", Desired::Stopped));
        cluster.ok(Command::KillVm { vm: vm("web") });
        assert_eq!(cluster.intent_on(1, "web"), Intent::Kill);
        cluster.ok(desired("web", Desired::Running));
        cluster.ok(desired("web", Desired::Stopped));
        assert_eq!(cluster.intent_on(1, "web"), Intent::Stop);
    }

    #[test]
    fn forced_stop_during_restart_leaves_vm_stopped() {
        let mut cluster = started();
        cluster.ok(restart("web"));
        cluster.ok(Command::KillVm { vm: vm("web") });
        assert_eq!(cluster.intent_on(1, "web"), Intent::Kill);
        // The graceful shutdown timed out before the host received the forced stop.
        cluster.ok(report(1, "web", 1, failed(0, &kill_report("timeout"))));
        assert!(!cluster.vm("web").wanted());
        assert_eq!((cluster.vm("web").run.host(), cluster.vm("web").tries()), (None, 0));
    }
}
