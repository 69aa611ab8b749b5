//! openraft's log storage interface.
//!
//! Opening reads and verifies every record, so corruption is found early. openraft's calls become jobs for the writer,
//! or reads of the tail or the engine.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use tokio::sync::{mpsc, oneshot};

use super::engine::{EngineError, LogEngine, Slot, Write};
use super::tail::{Ends, Readable, Tail};
use super::writer::{self, Job, WriterHandle};
use crate::alive::Alive;
use crate::offload::Offload;
use crate::record::{self, BadRecord};
use crate::stop::StopCause;
use crate::types::{Entry, LogId, TypeConfig, Vote};
use crate::wire;

/// Number of Raft log entries read from disk at a time. Each may be almost a mebibyte.
const STEP_RECORDS: usize = 32;

/// Maximum size of one message of Raft log entries to a follower, not counting its last entry. This is far more than a
/// typical batch, and far below the gRPC message limit.
const MESSAGE_BYTES: usize = 1024 * 1024;

/// Why a Raft log cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum LogOpenError {
    #[error("the storage engine of the Raft log failed")]
    Engine(#[from] EngineError),
    /// A Raft log entry is corrupt.
    #[error("cannot read log entry {index}")]
    BadEntry { index: u64, source: BadRecord },
    /// A metadata record of the Raft log is corrupt.
    #[error("cannot read the Raft log's `{slot}` record")]
    BadNote { slot: &'static str, source: BadRecord },
    #[error("log entry {expected} is missing; the next entry is {found}")]
    Hole { expected: u64, found: u64 },
    #[error("the log belongs to node {found}, not to node {expected}")]
    OtherNode { expected: u64, found: u64 },
    #[error("cannot start the Raft log's writer thread")]
    Thread(#[source] io::Error),
}

impl LogOpenError {
    pub(crate) fn is_damage(&self) -> bool {
        matches!(self, Self::BadEntry { .. } | Self::BadNote { .. } | Self::Hole { .. }) && !self.is_newer()
    }

    pub(crate) const fn is_newer(&self) -> bool {
        matches!(self, Self::BadEntry { source, .. } | Self::BadNote { source, .. } if source.is_newer())
    }
}

/// Why entries cannot be appended to the Raft log of a stopped node.
#[derive(Debug, thiserror::Error)]
pub enum ExtendError {
    #[error("cannot encode a Raft log entry")]
    Record(#[from] BadRecord),
    #[error("the storage engine of the Raft log failed")]
    Engine(#[from] EngineError),
}

/// A Raft log that was read from disk and verified completely.
#[derive(Debug)]
pub(crate) struct FoundLog {
    pub(crate) engine: Arc<dyn LogEngine>,
    pub(crate) ends: Ends,
}

impl FoundLog {
    /// Reads and verifies the Raft log, and checks that it belongs to `node`.
    pub(crate) fn read(node: u64, engine: Arc<dyn LogEngine>) -> Result<Self, LogOpenError> {
        claim(engine.as_ref(), node)?;
        let ends = scan(engine.as_ref())?;
        Ok(Self { engine, ends })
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
        if let Some(base) = base.filter(|base| self.ends.last.is_none_or(|last| last.index < base.index)) {
            writes.extend(Write::purge(base));
        }
        writes.push(Write::vote(vote));
        for entry in entries {
            writes.push(Write::entry(entry)?);
        }
        Ok(self.engine.commit(&writes)?)
    }
}

/// Reads the Raft log; cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct LogReader {
    tail: Arc<Tail>,
    engine: Arc<dyn LogEngine>,
    /// Dropped last, to signal that this reader no longer uses the log's storage.
    _alive: Alive,
}

/// Reads and writes the Raft log on behalf of openraft.
#[derive(Debug)]
pub(crate) struct LogStore {
    jobs: mpsc::Sender<Job>,
    reader: LogReader,
}

impl LogStore {
    /// Starts the background writer for a verified Raft log.
    pub(crate) fn start(
        found: FoundLog,
        stop: StopCause,
        alive: Alive,
        offload: &Offload,
    ) -> Result<(Self, WriterHandle), LogOpenError> {
        let FoundLog { engine, ends } = found;
        let tail = Arc::new(Tail::found(ends));
        let started = writer::start(Arc::clone(&engine), Arc::clone(&tail), stop, offload);
        let (jobs, writer) = started.map_err(LogOpenError::Thread)?;
        Ok((Self { jobs, reader: LogReader { tail, engine, _alive: alive } }, writer))
    }

    pub(crate) fn tail(&self) -> Arc<Tail> {
        Arc::clone(&self.reader.tail)
    }

    async fn send(&self, job: Job) -> Result<(), io::Error> {
        self.jobs.send(job).await.map_err(|_| writer_gone())
    }

    async fn write(&self, write: Write) -> Result<(), io::Error> {
        let (done, answer) = oneshot::channel();
        self.send(Job::Wait { write, done }).await?;
        answer.await.map_err(|_| writer_gone())?
    }
}

fn writer_gone() -> io::Error {
    io::Error::other("the log's writer thread has stopped")
}

/// Records `node` as the owner of the Raft log, or fails if the log belongs to another node.
fn claim(engine: &dyn LogEngine, node: u64) -> Result<(), LogOpenError> {
    let slot = Slot::Node;
    match note(engine, slot, record::decode_node)? {
        Some(found) if found == node => Ok(()),
        Some(found) => Err(LogOpenError::OtherNode { expected: node, found }),
        None => {
            let record = record::encode_node(slot.key(), node);
            Ok(engine.commit(&[Write::Note { slot, record }])?)
        }
    }
}

/// Reads and verifies every record of the Raft log.
fn scan(engine: &dyn LogEngine) -> Result<Ends, LogOpenError> {
    let purged = note(engine, Slot::Purged, record::decode_log_id)?;
    let mut last = purged;
    let mut next = purged.map_or(0, |id| id.index + 1);
    loop {
        let records = engine.read(next..u64::MAX, STEP_RECORDS)?;
        if records.is_empty() {
            break;
        }
        for (index, bytes) in records {
            if index != next {
                return Err(LogOpenError::Hole { expected: next, found: index });
            }
            let entry = record::decode_entry(index, &bytes);
            last = Some(entry.map_err(|source| LogOpenError::BadEntry { index, source })?.log_id);
            next = index + 1;
        }
    }
    let vote = note(engine, Slot::Vote, record::decode_vote)?;
    let committed = note(engine, Slot::Committed, record::decode_log_id)?;
    Ok(Ends { vote, committed, purged, last })
}

fn note<T>(
    engine: &dyn LogEngine,
    slot: Slot,
    decode: impl Fn(&str, &[u8]) -> Result<T, BadRecord>,
) -> Result<Option<T>, LogOpenError> {
    let found = engine.note(slot)?;
    let decoded = found.map(|bytes| decode(slot.key(), &bytes)).transpose();
    decoded.map_err(|source| LogOpenError::BadNote { slot: slot.key(), source })
}

fn half_open(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(index) => index.saturating_add(1),
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

impl LogReader {
    /// The Raft log entries in the range. Stops early once about `most` bytes have been read from disk.
    fn entries(&self, range: Range<u64>, bytes_max: usize) -> Result<Vec<Entry>, io::Error> {
        loop {
            // Read the in-memory cache of the newest entries first. Entries that leave it meanwhile are on disk.
            let Readable { on_disk, held, cuts } = self.tail.read(range.clone());
            if on_disk.is_empty() {
                return Ok(held);
            }
            let read = self.read_disk(on_disk.clone(), bytes_max);
            // A concurrent truncation or purge may have removed entries, so read again.
            if self.tail.cuts() != cuts {
                continue;
            }
            let mut entries = read?;
            if entries.last().is_some_and(|last| last.log_id.index + 1 == on_disk.end) {
                entries.extend(held);
            }
            return Ok(entries);
        }
    }

    /// Reads Raft log entries from disk, up to about `most` bytes.
    fn read_disk(&self, range: Range<u64>, bytes_max: usize) -> Result<Vec<Entry>, io::Error> {
        let (mut entries, mut next, mut bytes) = (Vec::new(), range.start, 0);
        while next < range.end && bytes < bytes_max {
            let records = self.engine.read(next..range.end, STEP_RECORDS).map_err(io::Error::other)?;
            if records.first().is_none_or(|(index, _)| *index != next) {
                return Err(io::Error::other(format!("log entry {next} is missing")));
            }
            for (index, record) in records {
                if index != next {
                    break;
                }
                bytes += record.len();
                entries.push(record::decode_entry(index, &record).map_err(io::Error::other)?);
                next = index + 1;
            }
        }
        Ok(entries)
    }
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry>, io::Error> {
        self.entries(half_open(&range), usize::MAX)
    }

    /// The entries for one message to a follower, at least one. Returns none if `start` was purged, because openraft
    /// assumes that the result follows the follower's last entry.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        let mut entries = self.entries(start..end, MESSAGE_BYTES)?;
        if entries.first().is_some_and(|first| first.log_id.index != start) {
            return Ok(Vec::new());
        }
        let mut left = MESSAGE_BYTES;
        let fits = entries.iter().take_while(|entry| {
            let fits = left > 0;
            left = left.saturating_sub(wire::entry_bytes(entry));
            fits
        });
        let count = fits.count();
        entries.truncate(count);
        Ok(entries)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.tail.ends().vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let ends = self.reader.tail.ends();
        Ok(LogState { last_purged_log_id: ends.purged, last_log_id: ends.last })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        self.reader.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.write(Write::vote(vote)).await?;
        self.reader.tail.set_vote(*vote);
        Ok(())
    }

    /// Saves the commit index. It is written with the next batch of log writes, because it is not worth an fsync. After
    /// a crash, the node learns the commit index again; see `RaftNode::recovered`.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.reader.tail.set_committed(committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.reader.tail.ends().committed)
    }

    async fn append<I>(&mut self, entries: I, done: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let Some(last) = entries.last().map(|entry| entry.log_id.index) else {
            done.io_completed(Ok(()));
            return Ok(());
        };
        let writes = entries.iter().map(Write::entry).collect::<Result<_, _>>().map_err(io::Error::other)?;
        self.reader.tail.append(&entries);
        self.send(Job::Append { writes, last, done }).await
    }

    async fn truncate_after(&mut self, keep: Option<LogId>) -> Result<(), io::Error> {
        self.reader.tail.begin_truncation(keep);
        self.write(Write::TruncateFrom(keep.map_or(0, |id| id.index + 1))).await?;
        self.reader.tail.truncate_after(keep);
        Ok(())
    }

    /// Removes the log entries up to `upto`. The removal is written with the next batch of log writes. openraft purges
    /// only entries that a durable checkpoint covers, and repeats a purge that a crash has undone.
    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        self.reader.tail.purge_to(upto);
        self.send(Job::Later(Write::purge(upto).into())).await
    }
}
