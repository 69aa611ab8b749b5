//! What follows when a hypervisor pauses or resumes its guest.
//!
//! A pause is reported as ill health, which the servers of every release accept.

use blixard_model::{FailureCause, FailureReason};

use super::{Checks, Started, VmMemory, Work};
use crate::model::HealthStatus;
use crate::ports::hypervisor::Pause;
use crate::time::BootMillis;

impl HealthStatus {
    /// The health of a paused guest.
    pub fn paused(cause: Pause) -> Self {
        Self::Unhealthy {
            reason: FailureReason::new(
                FailureCause::Paused,
                format!("{}{cause}", FailureCause::Paused.words()),
            ),
        }
    }

    pub fn is_paused(&self) -> bool {
        matches!(self, Self::Unhealthy { reason } if reason.has_cause(FailureCause::Paused))
    }
}

impl VmMemory {
    /// Whether the hypervisor must be asked. A guest that passes its checks runs, so an idle host asks few of them.
    pub fn may_be_paused(&self) -> bool {
        let may_be_paused = self.paused.is_some() || self.checks != Checks::Passed || self.checks_only_ports;
        self.active.is_some() && self.work == Work::Idle && may_be_paused
    }

    /// Whether an earlier daemon reported a pause, which this one has neither confirmed nor seen ending.
    pub(super) fn has_inherited_pause(&self) -> bool {
        self.inherited_health().is_some_and(HealthStatus::is_paused)
    }

    /// Records the hypervisor's state, and returns whether it has changed. A guest that resumes is checked afresh, and
    /// gets its full health deadline.
    pub fn record_pause(&mut self, pause: Option<Pause>, now: BootMillis) -> bool {
        let changed = self.paused != pause || (pause.is_none() && self.has_inherited_pause());
        self.paused = pause;
        if changed && pause.is_none() {
            self.running = self.running.map(|started| Started { at: now, ..started });
            (self.checks, self.is_adopted) = (Checks::NotAsked, false);
        }
        changed
    }
}
