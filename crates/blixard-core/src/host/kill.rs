//! How a host reports a guest that it killed because the guest did not shut down on request.
//!
//! The report is `Failed` with generation 0, which no VM has. Every released server applies that as the end of the
//! epoch, stores the reason, and counts no failure. A new kind of report would need a new state machine version
//! ([`crate::state_machine::version`]), after which a cluster cannot be downgraded. Views show such an end as a stop
//! with a reason.

use blixard_types::GenerationNumber;

use crate::host::reconcile::{Ended, Exit, StopCause};
use crate::state_machine::state::{EventKind, Run, Unplaced, Vm};

/// The placeholder generation number in a host's report about a VM that was told to stop.
pub(crate) const TOLD_TO_STOP: GenerationNumber = GenerationNumber(0);

/// The prefix of the stop reason that a host reports for a killed guest. Events have no generation, so only this prefix
/// distinguishes a kill from a failure. It is stored in Raft logs and must not change.
const PREFIX: &str = "killed without a clean shutdown: ";

/// The stop reason that a host reports for a guest that it killed for this cause.
fn reason(cause: &str) -> String {
    format!("{PREFIX}{cause}")
}

impl StopCause {
    /// Returns this stop cause, marked as a kill because the guest did not shut down on request.
    #[must_use]
    pub fn killed(self, cause: &str) -> Self {
        match self {
            Self::Ended(ended) if ended.was_told() => {
                Self::Ended(Ended { exit: Exit::Killed, reason: reason(cause), ..ended })
            }
            other => other,
        }
    }
}

impl Vm {
    /// Why the guest was killed, if the VM has no host and its last stop was a kill.
    #[must_use]
    pub fn kill_reason(&self) -> Option<&str> {
        match &self.run {
            Run::Unplaced { why: Unplaced::Failed { reason, generation: TOLD_TO_STOP, .. } } => Some(reason),
            _ => None,
        }
    }
}

impl EventKind {
    /// Why the guest was killed, if this event records a stop that was a kill.
    #[must_use]
    pub fn kill_reason(&self) -> Option<&str> {
        match self {
            Self::Failed { reason, .. } if reason.starts_with(PREFIX) => Some(reason),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{Cluster, desired, failed, place, report, restart, spec, starting, vm};
    use crate::scheduler;
    use crate::state_machine::state::Desired;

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
        cluster.ok(report(1, "web", 1, failed(0, &reason("timeout"))));
        assert_eq!(reasons(&cluster), [Some("killed without a clean shutdown: timeout"); 2]);
        assert_eq!(cluster.vm("web").tries(), 0);
    }

    #[test]
    fn restart_after_a_kill_has_no_backoff() {
        let mut cluster = started();
        cluster.ok(restart("web"));
        cluster.ok(report(1, "web", 1, failed(0, &reason("timeout"))));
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
        use crate::fencing::assignment::{Intent, assignments_of};
        let intent = |cluster: &Cluster| {
            assignments_of(&cluster.state, blixard_types::NodeId(1)).assignments[&vm("web")].intent.clone()
        };
        let mut cluster = started();
        cluster.ok(desired("web", Desired::Stopped));
        cluster.ok(crate::state_machine::command::Command::KillVm { vm: vm("web") });
        assert_eq!(intent(&cluster), Intent::Kill);
        cluster.ok(desired("web", Desired::Running));
        cluster.ok(desired("web", Desired::Stopped));
        assert_eq!(intent(&cluster), Intent::Stop);
    }

    #[test]
    fn forced_stop_during_restart_leaves_vm_stopped() {
        use crate::fencing::assignment::{Intent, assignments_of};
        let mut cluster = started();
        cluster.ok(restart("web"));
        cluster.ok(crate::state_machine::command::Command::KillVm { vm: vm("web") });
        let assigned = assignments_of(&cluster.state, blixard_types::NodeId(1));
        assert_eq!(assigned.assignments[&vm("web")].intent, Intent::Kill);
        // The graceful shutdown timed out before the host received the forced stop.
        cluster.ok(report(1, "web", 1, failed(0, &reason("timeout"))));
        assert!(!cluster.vm("web").wanted());
        assert_eq!((cluster.vm("web").run.host(), cluster.vm("web").tries()), (None, 0));
    }
}
