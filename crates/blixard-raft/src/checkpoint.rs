//! Checkpoints of the state machine, stored in `checkpoints/` as one redb database each.
//!
//! A checkpoint is written atomically: temporary file, fsync, rename, fsync of the directory. Because each has its own
//! database, a disk that fills during a write corrupts neither the log nor the previous checkpoint, and deleting an old
//! one frees its space immediately. The state itself is opaque here.

mod body;
mod error;
mod file;
mod snapshot;
mod store;

pub(crate) use body::CheckpointBody;
pub use error::CheckpointError;
pub(crate) use store::CheckpointStore;

/// The format version of checkpoints and snapshots.
const VERSION: u8 = 1;

#[cfg(test)]
mod tests;
#[cfg(test)]
pub(crate) use tests::encoded;
