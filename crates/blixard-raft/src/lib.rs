//! Consensus: the port `blixard_core::ports::Consensus`, kept by openraft over redb.
//!
//! Owns how a command becomes durable, agreed and applied: the log on disk, elections, checkpoints
//! of the state machine, and their recovery. Refuses to know what a command means: it sees bytes,
//! and hands them to the [`ReplicatedMachine`](blixard_core::ports::consensus::ReplicatedMachine)
//! it was opened with. Neither is visible outside this crate. Through [`DiskFile`] and [`Files`] a
//! simulation takes the disk away.
//!
//! ```text
//! propose ─► openraft ─► LogStore ─► writer thread ─► LogEngine (redb behind a write-ahead ring)
//!               │                                          │
//!               ├─► Machine ─► ReplicatedMachine ◄─ acknowledged
//!               │      └─► CheckpointStore (redb, a database each)
//!               └─► PeerNetwork ─► PeerTransport ~~~ PeerEndpoint (another RaftNode)
//! ```

mod alive;
mod batch;
mod checkpoint;
mod compaction;
mod database;
mod disk;
mod executor;
mod files;
mod json;
mod log;
mod machine;
mod members;
mod network;
mod no_peers;
mod node;
mod offload;
mod options;
mod record;
mod runtime;
mod serving;
mod status;
mod stop;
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
pub use node::{AloneError, NodeStopped, OpenError, RaftNode};
pub use offload::{Offload, Pace};
pub use options::{ElectionTiming, MAX_COMMAND_BYTES, RaftOptions};
pub use record::BadRecord;
pub use runtime::draw_from_seed;
pub use types::Peer;
