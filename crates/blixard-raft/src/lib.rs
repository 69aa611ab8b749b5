//! The replicated log: implements the `Consensus` trait of `blixard-core` with openraft and redb.
//!
//! This crate makes commands durable, commits them and applies them. It contains the log on disk, elections,
//! checkpoints and recovery. Commands are opaque bytes, which are passed to the
//! [`ReplicatedMachine`](blixard_core::ports::consensus::ReplicatedMachine) that the node was opened with. openraft and
//! redb are not visible outside this crate. A simulation replaces the disk through [`DiskFile`] and [`Files`].
//!
//! ```text
//! propose ─► openraft ─► LogStore ─► writer thread ─► LogEngine (redb behind a write-ahead ring)
//!               │                                          │
//!               ├─► Machine ─► ReplicatedMachine ◄─ acknowledged
//!               │      └─► CheckpointStore (one redb database each)
//!               └─► PeerNetwork ─► PeerTransport ~~~ PeerEndpoint (another RaftNode)
//! ```

#![expect(
    clippy::unused_async_trait_impl,
    reason = "`future::ready` would do the work before openraft polls it"
)]

mod alive;
mod batch;
mod checkpoint;
mod compaction;
mod database;
mod disk;
mod executor;
mod files;
pub mod grpc;
mod json;
mod log;
mod machine;
mod network;
mod no_peers;
mod node;
mod offload;
mod options;
mod record;
mod runtime;
mod status;
mod stop;
mod ticks;
mod types;
mod watched;
mod wire;

#[cfg(test)]
mod testing;

pub use checkpoint::CheckpointError;
pub use database::DatabaseError;
pub use disk::DiskFile;
pub use executor::Place;
pub use files::{Files, NewFile, RealFiles, SharedFiles};
pub use log::{EngineError, ExtendError, LogOpenError, inspect};
pub use node::{ForceSingleVoterError, NodeStopped, OpenError, RaftNode};
pub use offload::{Offload, Pace};
pub use options::{ElectionTiming, MAX_COMMAND_BYTES, RaftOptions};
pub use record::BadRecord;
pub use runtime::draw_from_seed;
pub use types::Peer;
