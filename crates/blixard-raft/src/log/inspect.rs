//! Looking into a log from outside, while no node has it open: for tests, simulations and tools.

use std::path::Path;

use super::engine::{LogEngine as _, Slot, Write};
use super::file::{LogFile, WAL_SECTORS};
use crate::disk::{DiskFile, RealFile};
use crate::record;
use crate::types::Vote;

/// The entries of a log, by index, as they are on disk; none if it cannot be read.
pub fn entries(disk: Box<dyn DiskFile>) -> Option<Vec<(u64, Vec<u8>)>> {
    LogFile::open(disk, WAL_SECTORS).ok()?.read(0..u64::MAX, usize::MAX).ok()
}

/// The same of the log in this file.
pub fn entries_of(file: &Path) -> Option<Vec<(u64, Vec<u8>)>> {
    entries(Box::new(RealFile::open(file).ok()?))
}

/// Spoils a log: the vote in it is as if there had never been one.
pub fn forget_the_vote(disk: Box<dyn DiskFile>) -> Option<()> {
    let record = record::encode_vote(Slot::Vote.key(), &Vote::new(0, 0));
    LogFile::open(disk, WAL_SECTORS).ok()?.commit(&[Write::Note { slot: Slot::Vote, record }]).ok()
}
