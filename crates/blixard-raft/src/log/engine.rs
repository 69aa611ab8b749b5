//! What a log engine must do: keep numbered records and four notes, and make a batch durable at once.
//!
//! Narrow on purpose, so that a faster engine can come with evidence. Sees bytes.

use std::fmt::Debug;
use std::ops::Range;

use crate::database::DatabaseError;

/// One change. Those of a batch are applied in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Write {
    /// Keeps a record under its index, over what was there.
    Put { index: u64, record: Vec<u8> },
    /// Forgets this index and all after it.
    TruncateFrom(u64),
    /// Forgets this index and all before it.
    PurgeTo(u64),
    /// Keeps a note.
    Note { slot: Slot, record: Vec<u8> },
}

/// The notes that are kept beside the entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Slot {
    /// Whose log this is.
    Node,
    /// The last vote.
    Vote,
    /// What is known to be committed.
    Committed,
    /// The last entry that was purged.
    Purged,
}

impl Slot {
    /// All, in the order of their numbers.
    #[cfg(test)]
    pub(crate) const ALL: [Self; 4] = [Self::Node, Self::Vote, Self::Committed, Self::Purged];

    /// Its name, which its record is sealed with.
    pub(crate) const fn key(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Vote => "vote",
            Self::Committed => "committed",
            Self::Purged => "purged",
        }
    }

    /// Its number on disk.
    pub(crate) const fn number(self) -> u8 {
        match self {
            Self::Node => 0,
            Self::Vote => 1,
            Self::Committed => 2,
            Self::Purged => 3,
        }
    }
}

/// A failing step of the engine. After any but `Read` it is never written again.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// A change could not be made durable.
    #[error("cannot write to the log")]
    Write(#[source] DatabaseError),
    /// The engine broke one of its own assumptions.
    #[error("the log's engine has panicked")]
    Panicked,
    /// The log could not be read.
    #[error("cannot read the log")]
    Read(#[source] DatabaseError),
}

/// Keeps records on disk.
pub(crate) trait LogEngine: Debug + Send + Sync + 'static {
    /// Makes the changes, in order; all are durable when it returns. If it fails, or if there is a
    /// crash meanwhile, all of them are, or none.
    fn commit(&self, writes: &[Write]) -> Result<(), EngineError>;

    /// Reads the records in the range, in order of index, at most `limit`.
    fn read(&self, range: Range<u64>, limit: usize) -> Result<Vec<(u64, Vec<u8>)>, EngineError>;

    /// Where the last of the entries in the range begin that have no more than so many bytes together.
    fn last_within(&self, range: Range<u64>, bytes: u64) -> u64 {
        let mut sum = 0;
        for index in range.clone().rev() {
            // What cannot be measured is kept.
            let Some((_, record)) = self.read(index..index + 1, 1).ok().and_then(|mut one| one.pop()) else {
                break;
            };
            sum += record.len() as u64;
            if sum > bytes {
                return index + 1;
            }
        }
        range.start
    }

    /// Reads a note.
    fn note(&self, slot: Slot) -> Result<Option<Vec<u8>>, EngineError>;
}
