//! How a VM's run on this host ended, and the report that follows from it.

use blixard_model::{Epoch, FailureReason, GenerationNumber};

use crate::host::reconcile::StopCause;
use crate::model::VmReport;
use crate::vm::state::exit::{STOPPED_ON_REQUEST, kill_report};

/// A run of a VM that has ended on this host. None of its processes is left.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ended {
    pub epoch: Epoch,
    /// The VM generation that ran, or 0 if the VM was stopped on request.
    pub generation: GenerationNumber,
    pub exit: Exit,
    pub reason: FailureReason,
}

/// How a VM's run on this host ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// The VM failed, or was stopped on request.
    Failed,
    /// The host could not run the VM. This does not count against the VM.
    HostFailed,
    /// A task has finished successfully.
    Succeeded,
    /// The guest did not shut down on request, and was killed.
    Killed,
    /// The host stopped the VM, because it was unhealthy for `health.restartAfterMs`. This counts as a failure.
    Unhealthy,
}

impl Ended {
    pub(super) fn requested(epoch: Epoch) -> Self {
        Self::stopped(epoch, "stopped on request")
    }

    /// Creates the record of a VM run that ended because the host's lease expired. That is not a failure of the VM, so
    /// it is rescheduled immediately.
    pub(super) fn lease_expired(epoch: Epoch) -> Self {
        Self::stopped(epoch, "the host's lease expired")
    }

    fn stopped(epoch: Epoch, reason: &str) -> Self {
        Self::failed(epoch, STOPPED_ON_REQUEST, reason.to_owned())
    }

    pub fn failed(epoch: Epoch, generation: GenerationNumber, reason: String) -> Self {
        Self { epoch, generation, exit: Exit::Failed, reason: FailureReason::other(reason) }
    }

    /// Creates the record of a VM run that could not start because of the host or another node.
    pub fn host_failed(epoch: Epoch, generation: GenerationNumber, reason: String) -> Self {
        Self { epoch, generation, exit: Exit::HostFailed, reason: FailureReason::other(reason) }
    }

    /// Creates the record of a VM run that a previous daemon ended. Its result is no longer known.
    pub fn by_earlier_daemon(epoch: Epoch) -> Self {
        Self::stopped(epoch, "ended before the daemon started")
    }

    /// Whether the VM's run was stopped by the servers or by the expiry of the host's lease.
    pub fn was_requested(&self) -> bool {
        self.generation == STOPPED_ON_REQUEST
    }

    pub(super) fn final_report(&self) -> VmReport {
        let generation = self.generation;
        let reason = self.reason.clone();
        match self.exit {
            Exit::Killed => VmReport::Failed { generation: STOPPED_ON_REQUEST, reason },
            _ if self.was_requested() => VmReport::Stopped,
            Exit::Succeeded => VmReport::Succeeded { generation },
            Exit::Failed | Exit::Unhealthy => VmReport::Failed { generation, reason },
            Exit::HostFailed => VmReport::HostFailed { generation, reason },
        }
    }
}

impl StopCause {
    /// Returns this stop cause, marked as a kill because the guest did not shut down on request. A replacement then ends
    /// the placement `epoch`, because only the end of a placement is reported with its reason.
    #[must_use]
    pub fn killed(self, epoch: Epoch, cause: &str) -> Self {
        let killed = |ended| Self::Ended(Ended { exit: Exit::Killed, reason: kill_report(cause), ..ended });
        match self {
            Self::Ended(ended) if ended.was_requested() => killed(ended),
            Self::Replaced => killed(Ended::requested(epoch)),
            other => other,
        }
    }
}
