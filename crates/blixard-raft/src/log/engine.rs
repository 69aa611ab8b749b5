//! The storage interface of the Raft log: entries by index, four metadata records (such as the vote), and atomic
//! batches of writes.
//!
//! It is deliberately narrow, so that the engine can be replaced by a measurably faster one.

use std::fmt::Debug;
use std::ops::Range;

use crate::database::DatabaseError;
use crate::record::{self, BadRecord};
use crate::types::{Entry, LogId, Vote};

/// One change to the stored Raft log. The changes of a batch are applied in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Write {
    /// Stores an encoded Raft log entry at an index, replacing any existing one.
    Put { index: u64, record: Vec<u8> },
    /// Removes the Raft log entry at this index and all later ones.
    TruncateFrom(u64),
    /// Removes the Raft log entry at this index and all earlier ones.
    PurgeTo(u64),
    /// Stores a metadata record of the Raft log, such as the vote.
    Note { slot: Slot, record: Vec<u8> },
}

impl Write {
    pub(super) fn entry(entry: &Entry) -> Result<Self, BadRecord> {
        Ok(Self::Put { index: entry.log_id.index, record: record::encode_entry(entry)? })
    }

    pub(super) fn vote(vote: &Vote) -> Self {
        Self::Note { slot: Slot::Vote, record: record::encode_vote(Slot::Vote.key(), vote) }
    }

    /// Records the last purged entry, and removes it and all earlier ones.
    pub(super) fn purge(upto: LogId) -> [Self; 2] {
        let record = record::encode_log_id(Slot::Purged.key(), &upto);
        [Self::Note { slot: Slot::Purged, record }, Self::PurgeTo(upto.index)]
    }
}

/// The kinds of metadata records that are stored with the Raft log. The numbers identify them on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Slot {
    /// The ID of the node that owns the Raft log.
    Node = 0,
    /// The last vote that this node cast or accepted in a Raft election.
    Vote = 1,
    /// The last Raft log entry known to be committed.
    Committed = 2,
    /// The last Raft log entry that compaction removed.
    Purged = 3,
}

impl Slot {
    /// All kinds of log metadata records, ordered by their number on disk.
    #[cfg(test)]
    pub(crate) const ALL: [Self; 4] = [Self::Node, Self::Vote, Self::Committed, Self::Purged];

    /// The name of this kind of metadata record, which is part of the record's checksum.
    pub(crate) const fn key(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Vote => "vote",
            Self::Committed => "committed",
            Self::Purged => "purged",
        }
    }
}

/// A failure of the Raft log's storage engine. After any variant but `Read`, the engine accepts no more writes.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    #[error("cannot write to the Raft log")]
    Write(#[source] DatabaseError),
    #[error("the storage engine of the Raft log panicked")]
    Panicked,
    #[error("cannot read the Raft log")]
    Read(#[source] DatabaseError),
}

/// Stores the entries and metadata of the Raft log on disk.
pub(crate) trait LogEngine: Debug + Send + Sync + 'static {
    /// Applies the changes in order, durably. The batch is atomic, even after an error or a crash.
    fn commit(&self, writes: &[Write]) -> Result<(), EngineError>;

    /// Reads at most `limit` encoded Raft log entries in the range, in index order.
    fn read(&self, range: Range<u64>, limit: usize) -> Result<Vec<(u64, Vec<u8>)>, EngineError>;

    /// Finds how many of the newest log entries in `range` fit into `bytes`, and returns the index of the first of
    /// them.
    fn last_within(&self, range: Range<u64>, bytes: u64) -> u64 {
        let mut sum = 0;
        for index in range.clone().rev() {
            // A log entry that cannot be read has an unknown size, so it is kept.
            let Some((_, record)) = self.read(index..index + 1, 1).ok().and_then(|mut records| records.pop())
            else {
                break;
            };
            sum += record.len() as u64;
            if sum > bytes {
                return index + 1;
            }
        }
        range.start
    }

    /// Reads a metadata record of the Raft log, such as the vote.
    fn note(&self, slot: Slot) -> Result<Option<Vec<u8>>, EngineError>;
}
