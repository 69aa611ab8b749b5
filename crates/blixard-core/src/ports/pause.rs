//! Pauses a guest whose hypervisor cannot mirror its disks.

use super::BoxFuture;
use super::hypervisor::{HypervisorError, RunningGuest};
use super::mirror::InPause;

/// The hypervisors that have an API for pausing: cloud-hypervisor and Firecracker.
pub trait Pauses: Send + Sync + 'static {
    /// Whether the guest runs under one of them.
    fn controls(&self, guest: RunningGuest) -> BoxFuture<'_, bool>;

    /// Runs `work` while the guest is paused, and fails if the guest has run meanwhile. The guest is resumed within seconds,
    /// even if the daemon dies. One that was already paused stays so.
    fn while_paused(&self, guest: RunningGuest, work: InPause) -> BoxFuture<'_, Result<(), HypervisorError>>;
}
