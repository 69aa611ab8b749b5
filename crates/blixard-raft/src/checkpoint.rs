//! Checkpoints of the state machine: a redb database each, whole or not there.
//!
//! Owns the files in `checkpoints/`. A temporary file, fsync, rename and fsync of the directory make one atomic. It
//! shares its database with nothing: a disk that fills while it is written spoils neither the log nor the checkpoint
//! before it, and the room of an old one is given back at once. Refuses to know what a state is.

mod body;
mod error;
mod file;
mod incoming;
mod snapshot;
mod store;

pub(crate) use body::CheckpointBody;
pub use error::CheckpointError;
pub(crate) use incoming::receive;
pub(crate) use store::CheckpointStore;

/// Of the format of checkpoints and snapshots.
const VERSION: u8 = 1;

#[cfg(test)]
mod tests;
#[cfg(test)]
pub(crate) use tests::encoded;
