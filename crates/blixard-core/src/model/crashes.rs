//! The recent exits of a service that had finished booting. Each restart may succeed, so its status does not show them.

use blixard_model::GenerationNumber;

use super::{HealthStatus, Phase, Run, Vm};
use crate::time::UnixMillis;

/// So many exits within [`CRASH_LOOP_MS`] are a crash loop, as for the alert `BlixardVmRestarting`.
pub const CRASH_LOOP_COUNT: usize = 4;
pub const CRASH_LOOP_MS: u64 = 15 * 60_000;

impl Vm {
    /// Call this before the phase changes.
    pub(crate) fn record_exit(&mut self, of: GenerationNumber, at: UnixMillis) {
        let Run::Placed { phase: Phase::Running { generation, health }, .. } = &self.run else { return };
        if *generation == of
            && *health != HealthStatus::Pending
            && health.pause_cause().is_none()
            && self.should_keep_placement()
        {
            self.exits.insert(0, (of, at));
            self.exits.truncate(CRASH_LOOP_COUNT);
        }
    }

    pub fn keeps_crashing(&self, now: UnixMillis) -> bool {
        let recent =
            self.exits.iter().filter(|(of, at)| *of == self.target && at.is_recent(now, CRASH_LOOP_MS));
        recent.count() == CRASH_LOOP_COUNT
    }
}
