//! The transfer of a VM's volumes and memory to another host.
//!
//! ```text
//! source: Transfer ── calls and streams ──▶ MoveTarget ── images, and the waiting hypervisor
//! ```

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use async_trait::async_trait;
use blixard_model::{Sha256Hash, VolumeName};
use serde::{Deserialize, Serialize};

use super::BoxFuture;
use super::copies::{CopyError, Job, ProgressSink};
use crate::data::state::OperationPhase;
use crate::model::command::PhaseResult;

/// A request of a move's source to its target. An image is divided into chunks of 1 MiB.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum MoveCall {
    /// Empties the images, and sets their sizes. Fails unless they fit, and the hypervisor of a live move is waiting.
    /// From state machine version 11, it returns the digests of that hypervisor's CPU limits.
    Begin { sizes: BTreeMap<VolumeName, u64>, allocated_bytes: u64 },
    /// Writes the call's data to a chunk that is still empty.
    Write { volume: VolumeName, chunk: u64 },
    /// Reads these chunks from the disk, and returns their digests.
    Digests { volume: VolumeName, chunks: Vec<u64> },
    /// Succeeds once the images are durable, and the memory of a live move is loaded.
    Confirm,
}

/// What a connection to the target carries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum MoveStream {
    /// NBD.
    Volume(VolumeName),
    Memory,
    /// The data of an offered image, which flows towards the caller.
    Offered(VolumeName),
}

/// The target of one move. Dropping it closes its connections.
#[async_trait]
pub trait MoveTarget: Send + Sync + 'static {
    async fn call(&self, call: MoveCall, data: Vec<u8>) -> Result<Vec<Sha256Hash>, CopyError>;

    /// Returns a Unix socket.
    async fn connect(&self, stream: MoveStream) -> Result<OwnedFd, CopyError>;
}

/// The source's side of one move.
#[async_trait]
pub trait Transfer: Send {
    /// Executes the next phase. After the last one, the target has everything, and the guest stays paused.
    async fn run(&mut self, phase: OperationPhase, progress: ProgressSink) -> Result<PhaseResult, CopyError>;

    /// Fails if the guest has resumed or restarted since the last phase.
    async fn check_sealed(&mut self) -> Result<(), CopyError>;
}

/// A host's part in moves. [`super::copies::Copies::tidy`] resumes the guest of a transfer that has been dropped.
#[async_trait]
pub trait Moves: Send + Sync + 'static {
    /// Begins the step `Transfer`.
    fn transfer(&self, job: Job, target: Arc<dyn MoveTarget>) -> Box<dyn Transfer>;

    /// Begins the step `Receive`. The future ends if the target must fail the move, because its disk is nearly full.
    fn receive(&self, job: Job) -> (Arc<dyn MoveTarget>, BoxFuture<'static, CopyError>);

    /// Begins the step `Offer`.
    fn offer(&self, job: Job) -> Arc<dyn MoveTarget>;

    /// Executes the step `Fetch`.
    async fn fetch(&self, job: Job, source: Arc<dyn MoveTarget>) -> Result<(), CopyError>;
}

/// A limit for the rate of transfers, which several of them share.
#[async_trait]
pub trait Pace: Send + Sync + 'static {
    /// Waits until this many more bytes are allowed.
    async fn pace(&self, bytes: usize);
}
