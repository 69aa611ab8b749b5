//! Pauses a guest whose hypervisor cannot mirror its disks.

use async_trait::async_trait;

use super::hypervisor::{HypervisorError, RunningGuest};
use super::mirror::InPause;

/// The hypervisors that have an API for pausing: cloud-hypervisor and Firecracker.
#[async_trait]
pub trait Pauses: Send + Sync + 'static {
    /// Whether the guest runs under one of them.
    async fn controls(&self, guest: RunningGuest) -> bool;

    /// Runs `work` while the guest is paused, and fails if the guest has run meanwhile. The guest is resumed within seconds,
    /// even if the daemon dies. One that was already paused stays so.
    async fn while_paused(&self, guest: RunningGuest, work: InPause) -> Result<(), HypervisorError>;
}
