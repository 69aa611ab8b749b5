//! Offline access to a log, for tests, simulations and tools.

use std::path::Path;

use super::engine::{LogEngine as _, Write};
use super::file::{LogFile, WAL_SECTORS};
use crate::disk::{DiskFile, RealFile};
use crate::types::Vote;

/// The raw records of a Raft log, by index. `None` if the log is unreadable.
pub fn entries(disk: Box<dyn DiskFile>) -> Option<Vec<(u64, Vec<u8>)>> {
    LogFile::open(disk, WAL_SECTORS).ok()?.read(0..u64::MAX, usize::MAX).ok()
}

/// Like `entries`, returns the raw records of a Raft log, here from the file at this path.
pub fn entries_of(file: &Path) -> Option<Vec<(u64, Vec<u8>)>> {
    entries(Box::new(RealFile::open(file).ok()?))
}

/// Erases the vote stored in a Raft log, so that tests can inject this fault.
pub fn forget_the_vote(disk: Box<dyn DiskFile>) -> Option<()> {
    LogFile::open(disk, WAL_SECTORS).ok()?.commit(&[Write::vote(&Vote::new(0, 0))]).ok()
}
