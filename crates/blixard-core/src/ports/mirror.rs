//! Copies the disks of a running guest through its hypervisor.
//!
//! A mirror that has lost its target keeps no write, although the guest continues. So a copy counts only once
//! [`Mirrors::seal`] has succeeded.

use std::os::fd::OwnedFd;

use async_trait::async_trait;

use super::BoxFuture;
use super::hypervisor::{HypervisorError, RunningGuest};

/// Where the hypervisor writes the copy of one disk.
#[derive(Debug)]
pub struct MirrorTarget {
    /// The path of the disk's image, relative to the VM's directory.
    pub image: String,
    /// A connection to an NBD server that exports the copy.
    pub socket: OwnedFd,
    pub scope: MirrorScope,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MirrorScope {
    Everything,
    /// Only the guest's writes from now on. The caller clones the existing data.
    NewWrites,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MirrorSpeed {
    /// For a copy to another host, which only reads the guest's disk.
    Full,
    /// The copy rests half of the time while the guest uses its disks, because it also writes to them.
    Half,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MirrorProgress {
    pub done_bytes: u64,
    pub total_bytes: u64,
    /// Whether every mirror has caught up, so that a seal takes no noticeable time.
    pub is_ready: bool,
}

/// Where the hypervisor writes the changed blocks of one disk.
#[derive(Debug)]
pub struct ChangeTarget {
    pub image: String,
    /// An empty qcow2 file. A failed write to it also fails the guest's write, so its space must be reserved.
    pub file: OwnedFd,
    /// The mark after which the blocks have changed.
    pub since: String,
}

/// Records which blocks of a running guest's disks change after a named instant, its mark. Marks end with the hypervisor.
#[async_trait]
pub trait ChangedBlocks: Send + Sync + 'static {
    /// Sets the mark `name` on these images. Removes their other marks except `kept`, and the guest's mirrors.
    async fn mark(
        &self,
        guest: RunningGuest,
        images: Vec<String>,
        name: String,
        kept: Option<String>,
    ) -> Result<(), HypervisorError>;

    /// `None` if the image lacks the mark.
    async fn changed_bytes(
        &self,
        guest: RunningGuest,
        image: String,
        since: String,
    ) -> Result<Option<u64>, HypervisorError>;

    /// Begins to copy the changed blocks as they are now, and sets `mark` at the same instant. [`Mirrors::remove`] closes
    /// the files.
    async fn copy_changes(
        &self,
        guest: RunningGuest,
        targets: Vec<ChangeTarget>,
        mark: String,
    ) -> Result<(), HypervisorError>;

    /// It is ready once `count` copies have ended without an error.
    async fn changes_progress(
        &self,
        guest: RunningGuest,
        count: usize,
    ) -> Result<MirrorProgress, HypervisorError>;
}

/// Work that must happen at the instant of a seal, while the guest is paused.
pub type InPause = BoxFuture<'static, std::io::Result<()>>;

/// The files that a guest may have open for one volume, relative to its VM's directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskFiles {
    pub image: String,
    /// A qcow2 file that takes the guest's writes, while the image stays as it is.
    pub overlay: String,
}

/// Changes the disks of a running guest. Each call can be repeated.
#[async_trait]
pub trait LiveDisks: Send + Sync + 'static {
    /// Never shrinks the disk.
    async fn grow(
        &self,
        guest: RunningGuest,
        disk: DiskFiles,
        size_bytes: u64,
    ) -> Result<(), HypervisorError>;

    /// Begins or continues to write the overlay's contents to its image.
    async fn merge(&self, guest: RunningGuest, disk: DiskFiles) -> Result<MirrorProgress, HypervisorError>;

    /// Ends a merge that is ready: pauses the guest, moves it to the image, runs `remove_overlay`, and resumes it. The guest
    /// must not write to the image while the overlay exists, so it may stay paused after a failure.
    async fn end_merge(
        &self,
        guest: RunningGuest,
        disk: DiskFiles,
        remove_overlay: InPause,
    ) -> Result<(), HypervisorError>;
}

/// A guest has at most one set of mirrors. Every call returns within a few seconds.
#[async_trait]
pub trait Mirrors: ChangedBlocks + LiveDisks {
    /// Starts one mirror for each target, after removing those of an earlier attempt.
    async fn start(&self, guest: RunningGuest, targets: Vec<MirrorTarget>) -> Result<(), HypervisorError>;

    /// Fails unless `count` mirrors are running. Regular calls keep them at `speed`.
    async fn progress(
        &self,
        guest: RunningGuest,
        count: usize,
        speed: MirrorSpeed,
    ) -> Result<MirrorProgress, HypervisorError>;

    /// Ends `count` mirrors at one instant. The guest may be paused for that, and is resumed even if the daemon dies.
    async fn seal(
        &self,
        guest: RunningGuest,
        count: usize,
        meanwhile: Option<InPause>,
    ) -> Result<(), HypervisorError>;

    /// Removes the guest's mirrors, if it has any.
    async fn remove(&self, guest: RunningGuest) -> Result<(), HypervisorError>;
}
