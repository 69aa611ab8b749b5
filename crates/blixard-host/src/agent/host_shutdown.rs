//! The host agent's part in a shutdown of its host, during which `blixardd drain` stops the guests.

use std::path::Path;

use blixard_core::host::unit::graceful_stop;
use blixard_core::ports::units::ObservedUnit;
use blixard_model::unit::GOING_DOWN;
use tokio::task::JoinSet;

use super::Agent;

/// Whether the host is shutting down. Guest exits are then not failures, and no VM is started. The servers are not
/// notified: they only see the host's heartbeats stop and resume.
pub(super) fn shutdown_marker_exists() -> bool {
    Path::new(GOING_DOWN).exists()
}

impl Agent {
    /// Whether the host is shutting down. Logs this once, to explain why no VM starts if the shutdown never completes.
    pub(super) fn is_shutting_down(&mut self) -> bool {
        let down = shutdown_marker_exists();
        if down && self.host_shutdown.is_none() {
            tracing::warn!(
                "this host is shutting down, so no VMs are started or stopped; if it stays up, run \
                 `systemctl start blixard-drain` to resume"
            );
            self.host_shutdown = Some(self.request_guest_shutdowns());
        }
        // The host's shutdown was cancelled. Guests that exited during it have neither completed nor failed.
        if !down && self.host_shutdown.take().is_some() {
            for (vm, slot) in &mut self.slots {
                if !self.units.get(vm).is_some_and(ObservedUnit::is_up)
                    && let Some(started) = slot.memory.running
                {
                    slot.memory.fenced = Some(started.epoch);
                }
            }
        }
        down
    }

    /// A guest agent serves one connection at a time, so `blixardd drain` cannot reach it while this daemon runs.
    fn request_guest_shutdowns(&self) -> JoinSet<()> {
        let stoppable = self.units.values().filter(|unit| graceful_stop(unit).is_some());
        let requests = stoppable.map(|unit| {
            let guests = self.host.guests.clone();
            let vm = unit.vm.clone();
            async move { guests.request_shutdown(&vm).await }
        });
        requests.collect()
    }
}
