//! The in-memory part of the log: its bounds, the vote, and the newest entries.
//!
//! An entry is readable from the moment it is queued, and is evicted only once it is durable.

use std::collections::BTreeMap;
use std::ops::Range;

use openraft::EntryPayload;
use parking_lot::Mutex;

use crate::types::{Entry, LogId, Vote};

/// Size of the in-memory cache of Raft log entries that are already on disk, so that the state machine and up-to-date
/// followers never read the disk. 8 MiB is about 20,000 typical entries.
const HELD_BYTES: usize = 8 * 1024 * 1024;

/// Estimated memory overhead of each cached Raft log entry, in bytes.
const ENTRY_BYTES: usize = 128;

/// The in-memory part of the Raft log, shared by the log store, its readers and its writer.
#[derive(Debug, Default)]
pub(crate) struct Tail(Mutex<Inner>);

/// The bounds of the Raft log, and this node's last vote.
#[derive(Debug, Clone, Default)]
pub(crate) struct Ends {
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<LogId>,
    pub(crate) purged: Option<LogId>,
    /// The ID of the last Raft log entry, or the last purged one when there is none.
    pub(crate) last: Option<LogId>,
}

#[derive(Debug, Default)]
struct Inner {
    ends: Ends,
    /// The newest Raft log entries, cached in memory without gaps.
    held: BTreeMap<u64, Entry>,
    held_bytes: usize,
    /// The index of the first Raft log entry. Earlier ones were purged or never existed.
    first: u64,
    /// The index of the first Raft log entry that is not on disk yet.
    durable_end: u64,
    durable_commits: u64,
    /// Whether the commit index in `ends.committed` has yet to be written to disk.
    committed_is_new: bool,
    /// The first index of a log truncation in progress. Entries from there on are not readable.
    truncating: Option<u64>,
    /// How many times the Raft log has been truncated or purged.
    cuts: u64,
}

/// The available entries in a requested range of the Raft log.
#[derive(Debug, PartialEq)]
pub(crate) struct Readable {
    /// The indexes of the older log entries, which must be read from disk.
    pub(crate) on_disk: Range<u64>,
    /// The newer log entries, which are cached in memory.
    pub(crate) held: Vec<Entry>,
    /// How many times the log had been truncated or purged at the time of the read. See [`Tail::cuts`].
    pub(crate) cuts: u64,
}

impl Tail {
    /// Creates the in-memory cache of the newest entries for a Raft log that was read from disk.
    pub(crate) fn found(ends: Ends) -> Self {
        let durable_end = ends.last.map_or(0, |last| last.index + 1);
        let first = ends.purged.map_or(0, |purged| purged.index + 1);
        Self(Mutex::new(Inner { ends, first, durable_end, ..Inner::default() }))
    }

    pub(crate) fn ends(&self) -> Ends {
        self.0.lock().ends.clone()
    }

    pub(crate) fn set_vote(&self, vote: Vote) {
        self.0.lock().ends.vote = Some(vote);
    }

    pub(crate) fn set_committed(&self, committed: Option<LogId>) {
        let mut inner = self.0.lock();
        inner.committed_is_new = inner.ends.committed != committed;
        inner.ends.committed = committed;
    }

    /// Returns the ID of the last committed log entry if it changed since the last call. An ID after `last` is held
    /// back, because an entry must be on disk before it is recorded as committed.
    pub(crate) fn new_committed(&self, last: u64) -> Option<LogId> {
        let mut inner = self.0.lock();
        let last = last.max(inner.durable_end.saturating_sub(1));
        let committed = inner.ends.committed.filter(|id| inner.committed_is_new && id.index <= last)?;
        inner.committed_is_new = false;
        Some(committed)
    }

    /// Caches new Raft log entries, so that they can be read before they are on disk.
    pub(crate) fn append(&self, entries: &[Entry]) {
        let mut inner = self.0.lock();
        for entry in entries {
            inner.held_bytes += size(entry);
            if inner.ends.last.is_none() {
                inner.first = entry.log_id.index;
            }
            inner.ends.last = Some(entry.log_id);
            if let Some(replaced) = inner.held.insert(entry.log_id.index, entry.clone()) {
                inner.held_bytes -= size(&replaced);
            }
        }
    }

    /// Records that all entries up to `index` are durable, and evicts the oldest ones above the cache size.
    pub(crate) fn durable_to(&self, index: u64) {
        let mut inner = self.0.lock();
        inner.durable_end = inner.durable_end.max(index + 1);
        while inner.held_bytes > HELD_BYTES {
            match inner.held.first_key_value() {
                Some((index, _)) if *index < inner.durable_end => inner.drop_first(),
                _ => break,
            }
        }
    }

    /// Counts one batch of log writes that was committed to disk.
    pub(crate) fn count_commit(&self) {
        self.0.lock().durable_commits += 1;
    }

    pub(crate) fn durable_commits(&self) -> u64 {
        self.0.lock().durable_commits
    }

    /// How many times the Raft log has been truncated or purged. If this changes during a disk read, the entries that
    /// were read may be incomplete.
    pub(crate) fn cuts(&self) -> u64 {
        self.0.lock().cuts
    }

    /// Hides the Raft log entries after `keep` from readers, because they are about to be removed from disk.
    pub(crate) fn begin_truncation(&self, keep: Option<LogId>) {
        let mut inner = self.0.lock();
        inner.truncating = Some(keep.map_or(0, |id| id.index + 1));
        inner.cuts += 1;
    }

    /// Removes the cached log entries after `keep`, or all for `None`. Call this once the truncation is durable.
    pub(crate) fn truncate_after(&self, keep: Option<LogId>) {
        let mut inner = self.0.lock();
        inner.truncating = None;
        let from = keep.map_or(0, |id| id.index + 1);
        if inner.ends.last.is_none_or(|last| last.index < from) {
            return;
        }
        let dropped = inner.held.split_off(&from);
        inner.held_bytes -= dropped.values().map(size).sum::<usize>();
        inner.durable_end = inner.durable_end.min(from);
        inner.ends.last = keep;
    }

    /// Removes all cached Raft log entries up to `upto`.
    pub(crate) fn purge_to(&self, upto: LogId) {
        let mut inner = self.0.lock();
        while inner.held.first_key_value().is_some_and(|(index, _)| *index <= upto.index) {
            inner.drop_first();
        }
        inner.cuts += 1;
        inner.ends.purged = Some(upto);
        inner.first = upto.index + 1;
        if inner.ends.last.is_none_or(|last| last.index < upto.index) {
            inner.ends.last = Some(upto);
            inner.durable_end = upto.index + 1;
        }
    }

    /// Returns the cached log entries in the range, and the earlier part of the range that is only on disk.
    pub(crate) fn read(&self, range: Range<u64>) -> Readable {
        let inner = self.0.lock();
        let cuts = inner.cuts;
        let start = inner.first.max(range.start);
        let end = inner.ends.last.map_or(0, |last| last.index + 1).min(range.end);
        let end = inner.truncating.map_or(end, |from| end.min(from));
        if start >= end {
            return Readable { on_disk: 0..0, held: Vec::new(), cuts };
        }
        let first_held = inner.held.first_key_value().map_or(end, |(index, _)| *index);
        let held = inner.held.range(start..end).map(|(_, entry)| entry.clone()).collect();
        Readable { on_disk: start..first_held.clamp(start, end), held, cuts }
    }
}

impl Inner {
    fn drop_first(&mut self) {
        if let Some((_, entry)) = self.held.pop_first() {
            self.held_bytes -= size(&entry);
        }
    }
}

fn size(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(command) => ENTRY_BYTES + command.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => ENTRY_BYTES,
    }
}
