//! Stops a guest for a move, and passes its memory from one hypervisor to another.
//!
//! QEMU lets both sides of a migration resume, and reports success even if a mirror has failed. The caller prevents both.

use std::os::fd::OwnedFd;

use async_trait::async_trait;

use super::hypervisor::{HypervisorError, RunningGuest};

/// What a hypervisor does with its guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GuestState {
    /// It waits for the guest's memory, or is loading it.
    Incoming,
    /// The guest is paused, has shut down, or has been sent.
    Halted,
    /// The guest executes, or may resume by itself.
    Active,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MigrationProgress {
    pub total_bytes: u64,
    pub remaining_bytes: u64,
    /// Includes the pages that were sent again, because the guest had changed them.
    pub sent_bytes: u64,
    /// Whether the hypervisor slows the guest down.
    pub is_throttled: bool,
    /// Whether the guest is paused, and the migration waits for [`Migrations::complete`].
    pub is_paused: bool,
}

/// Every call returns within a bounded time.
#[async_trait]
pub trait Migrations: Send + Sync + 'static {
    async fn state(&self, guest: RunningGuest) -> Result<GuestState, HypervisorError>;

    /// Halts the guest now, or else keeps its hypervisor from exiting when it shuts down.
    async fn halt(&self, guest: RunningGuest, is_immediate: bool) -> Result<(), HypervisorError>;

    /// Begins to send the guest's memory.
    async fn send(&self, guest: RunningGuest, socket: OwnedFd) -> Result<(), HypervisorError>;

    /// Returns as soon as the guest is paused, and otherwise after a moment. Fails if the migration has.
    async fn progress(&self, guest: RunningGuest) -> Result<MigrationProgress, HypervisorError>;

    /// Lets the hypervisor pause the guest once it can send the rest in this time.
    async fn allow_pause(&self, guest: RunningGuest, pause_ms: u64) -> Result<(), HypervisorError>;

    /// What the host imposes on the guest's CPU: its vendor, and each feature of the model that is missing.
    async fn cpu_limits(&self, guest: RunningGuest) -> Result<Vec<String>, HypervisorError>;

    /// Sends the rest. Returns the downtime in milliseconds, as the hypervisor counts it.
    async fn complete(&self, guest: RunningGuest) -> Result<u64, HypervisorError>;

    /// Makes a hypervisor that waits for its guest read the memory from this socket.
    async fn receive(&self, guest: RunningGuest, socket: OwnedFd) -> Result<(), HypervisorError>;

    /// Undoes `halt` and `send`: the guest resumes, or its hypervisor exits if it has shut down.
    async fn release(&self, guest: RunningGuest) -> Result<(), HypervisorError>;
}
