//! Appends entries to a Raft log that no running node has open. Used to recover a cluster.

use super::engine::{EngineError, Slot, Write};
use super::store::{FoundLog, LogOpenError};
use crate::record::{self, BadRecord};
use crate::types::{Entry, LogId, Vote};

/// Why entries cannot be appended to the Raft log of a stopped node.
#[derive(Debug, thiserror::Error)]
pub enum ExtendError {
    #[error("cannot encode a Raft log entry")]
    Record(#[from] BadRecord),
    #[error("the storage engine of the Raft log failed")]
    Engine(#[from] EngineError),
}

impl FoundLog {
    /// The last vote that this node cast or accepted in a Raft election.
    pub(crate) fn vote(&self) -> Option<Vote> {
        self.ends.vote
    }

    /// The ID of the last Raft log entry, or the last purged one if the log is empty.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.ends.last
    }

    /// Reads the Raft log entries that follow `after`.
    pub(crate) fn entries_after(&self, after: Option<LogId>) -> Result<Vec<Entry>, LogOpenError> {
        let from = after.map_or(0, |id| id.index + 1);
        let records = self.engine.read(from..u64::MAX, usize::MAX)?;
        let decoded = records.into_iter().map(|(index, bytes)| {
            record::decode_entry(index, &bytes).map_err(|source| LogOpenError::BadEntry { index, source })
        });
        decoded.collect()
    }

    /// Writes a vote and entries atomically and durably. The entries follow `base`. If the log ends before `base`,
    /// because a checkpoint covers more, it is purged up to `base`.
    pub(crate) fn extend(
        &self,
        base: Option<LogId>,
        vote: &Vote,
        entries: &[Entry],
    ) -> Result<(), ExtendError> {
        let mut writes = Vec::new();
        if let Some(base) = base.filter(|base| self.last().is_none_or(|last| last.index < base.index)) {
            let record = record::encode_log_id(Slot::Purged.key(), &base);
            writes.push(Write::Note { slot: Slot::Purged, record });
            writes.push(Write::PurgeTo(base.index));
        }
        writes.push(Write::Note { slot: Slot::Vote, record: record::encode_vote(Slot::Vote.key(), vote) });
        for entry in entries {
            writes.push(Write::Put { index: entry.log_id.index, record: record::encode_entry(entry)? });
        }
        Ok(self.engine.commit(&writes)?)
    }
}
