//! Tests the log store with openraft's suite, and the cases that the suite does not cover.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::{assert_matches, fmt};

use blixard_model::NodeId;
use bytes::Bytes;
use openraft::EntryPayload;
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage, RaftLogStorageExt};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::TypeConfigExt;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::task::{JoinSet, spawn_blocking};

use super::engine::{EngineError, LogEngine, Slot, Write};
use super::store::{FoundLog, LogOpenError, LogStore};
use super::tail::Readable;
use super::{LogFile, WriterHandle};
use crate::checkpoint::CheckpointStore;
use crate::compaction::Compaction;
use crate::database::DatabaseError;
use crate::disk::RealFile;
use crate::files::RealFiles;
use crate::machine::Machine;
use crate::offload::Offload;
use crate::options::RaftOptions;
use crate::stop::StopCause;
use crate::testing::{Disk, Keep, Recorder};
use crate::types::{Cmd, Entry, StoredMembership, TypeConfig, Vote, log_id};
use crate::{DiskFile as _, alive};

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, Machine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, Machine), openraft::StorageError<TypeConfig>> {
        let directory = tempfile::tempdir().unwrap();
        let engine = RealFile::open(&directory.path().join("log")).unwrap();
        let engine = LogFile::open(Box::new(engine), WAL_SECTORS).unwrap();
        let (alive, _) = alive::watch();
        let stop = StopCause::default();
        let found = FoundLog::read(0, Arc::new(engine)).unwrap();
        let options = RaftOptions::new(NodeId(0), directory.path());
        let (compaction, _) = Compaction::new(&options, Arc::clone(&found.engine));
        let (log, _) = LogStore::start(found, stop.clone(), alive.clone(), &Offload::Threads).unwrap();
        let checkpoints = directory.path().join("checkpoints");
        let (checkpoints, _) =
            CheckpointStore::open(Arc::new(RealFiles), Offload::Threads, &checkpoints).unwrap();
        let machine = Machine {
            replicated: Recorder::new(),
            checkpoints: Arc::new(checkpoints),
            applied: None,
            membership: StoredMembership::default(),
            stop,
            offload: Offload::Threads,
            compaction,
            alive,
        };
        Ok((directory, log, machine))
    }
}

// The suite sleeps to wait for purges.
#[tokio::test(start_paused = true)]
async fn store_passes_openraft_suite() {
    Suite::test_all(Builder).await.unwrap();
}

/// Small enough for a few hundred entries to fill the ring.
const WAL_SECTORS: u32 = 16;

fn engine_on(disk: &Disk) -> Result<LogFile, DatabaseError> {
    LogFile::open(Box::new(disk.clone()), WAL_SECTORS)
}

fn open(disk: &Disk) -> Result<(LogStore, WriterHandle), LogOpenError> {
    open_on(engine_on(disk).unwrap(), StopCause::default())
}

fn open_on(engine: impl LogEngine, stop: StopCause) -> Result<(LogStore, WriterHandle), LogOpenError> {
    let found = FoundLog::read(1, Arc::new(engine))?;
    LogStore::start(found, stop, alive::watch().0, &Offload::Threads)
}

#[test]
fn reopening_does_not_grow_log() {
    let disk = Disk::new();
    let size_after = |times| {
        for _ in 0..times {
            FoundLog::read(1, Arc::new(engine_on(&disk).unwrap())).unwrap();
        }
        disk.size()
    };
    let early = (0..10).map(|_| size_after(1)).max().unwrap();
    assert!(size_after(200) <= early);
}

fn command(index: u64, bytes: Vec<u8>) -> Entry {
    Entry { log_id: log_id(1, index), payload: EntryPayload::Normal(Cmd(Bytes::from(bytes))) }
}

fn commands(count: u64) -> Vec<Entry> {
    (0..count).map(|index| command(index, index.to_be_bytes().to_vec())).collect()
}

/// Closes the store and waits for its queued writes.
async fn close(log: LogStore, writer: WriterHandle) {
    drop(log);
    writer.ended().await;
}

/// The vote and all entries.
async fn contents(log: &mut LogStore) -> (Option<Vote>, Vec<Entry>) {
    let mut reader = log.get_log_reader().await;
    (reader.read_vote().await.unwrap(), reader.try_get_log_entries(..).await.unwrap())
}

#[tokio::test]
async fn entries_are_readable_before_durable() {
    let disk = Disk::new();
    let (mut log, writer) = open(&disk).unwrap();
    disk.break_down();

    log.append(commands(3), IOFlushed::noop()).await.unwrap();

    let mut reader = log.get_log_reader().await;
    assert_eq!(reader.try_get_log_entries(0..3).await.unwrap(), commands(3));
    close(log, writer).await;
}

#[tokio::test]
async fn evicted_entries_are_read_from_disk() {
    let (mut log, writer) = open(&Disk::new()).unwrap();
    let large: Vec<Entry> = (0..256).map(|index| command(index, vec![7; 64 * 1024])).collect();
    for entries in large.chunks(16) {
        log.blocking_append(entries.to_vec()).await.unwrap();
    }
    let Readable { on_disk, held, .. } = log.tail().read(0..256);
    assert!(!on_disk.is_empty() && !held.is_empty(), "{on_disk:?}");

    let mut reader = log.get_log_reader().await;

    // `assert_eq!` would print 16 MiB of entries.
    assert!(reader.try_get_log_entries(..).await.unwrap() == large, "the entries differ");
    assert!(reader.try_get_log_entries(3..5).await.unwrap() == large[3..5], "entries 3 and 4 differ");
    close(log, writer).await;
}

#[tokio::test]
async fn log_state_survives_reopen() {
    let disk = Disk::new();
    let (mut log, writer) = open(&disk).unwrap();
    log.save_vote(&Vote::new_committed(1, 1)).await.unwrap();
    log.blocking_append(commands(10)).await.unwrap();
    log.truncate_after(Some(log_id(1, 7))).await.unwrap();
    log.save_committed(Some(log_id(1, 6))).await.unwrap();
    log.purge(log_id(1, 2)).await.unwrap();
    close(log, writer).await;

    let (mut log, writer) = open(&disk).unwrap();

    let state = log.get_log_state().await.unwrap();
    assert_eq!(state.last_purged_log_id, Some(log_id(1, 2)));
    assert_eq!(state.last_log_id, Some(log_id(1, 7)));
    assert_eq!(log.read_committed().await.unwrap(), Some(log_id(1, 6)));
    assert_eq!(contents(&mut log).await, (Some(Vote::new_committed(1, 1)), commands(10)[3..8].to_vec()));
    close(log, writer).await;
}

#[tokio::test]
async fn acknowledged_vote_and_entries_survive_crash() {
    let disk = Disk::new();
    let (mut log, writer) = open(&disk).unwrap();
    log.save_vote(&Vote::new(6, 1)).await.unwrap();
    log.blocking_append(commands(5)).await.unwrap();
    log.save_vote(&Vote::new(7, 1)).await.unwrap();
    let found = disk.after_a_crash(Keep::Nothing);
    close(log, writer).await;

    let (mut log, writer) = open(&found).unwrap();

    assert_eq!(contents(&mut log).await, (Some(Vote::new(7, 1)), commands(5)));
    close(log, writer).await;
}

#[tokio::test]
async fn failed_sync_rejects_all_later_writes() {
    let disk = Disk::new();
    let (mut log, writer) = open(&disk).unwrap();
    disk.break_down();

    log.blocking_append(commands(1)).await.unwrap_err();
    let writes = disk.writes();
    log.save_vote(&Vote::new(7, 1)).await.unwrap_err();

    assert_eq!(disk.writes(), writes);
    close(log, writer).await;
}

#[tokio::test]
async fn queued_writes_share_one_sync() {
    const QUEUED: u64 = 50;
    let disk = Disk::new();
    let (mut log, writer) = open(&disk).unwrap();
    let syncs_before = disk.syncs();
    disk.hold_syncs();

    let mut answers = Vec::new();
    for entry in commands(QUEUED) {
        let (done, answer) = TypeConfig::oneshot();
        log.append([entry], IOFlushed::signal(done)).await.unwrap();
        answers.push(answer);
    }
    disk.let_syncs_go();
    for answer in answers {
        answer.await.unwrap().unwrap();
    }

    // At most one sync for the first write, and one for the rest.
    let syncs = disk.syncs() - syncs_before;
    assert!(syncs <= 2, "{syncs} syncs for {QUEUED} writes");
    close(log, writer).await;
}

/// An engine that counts the bytes that are read, and runs a hook after each commit.
struct Observed {
    engine: LogFile,
    read_bytes: Arc<AtomicUsize>,
    after_commit: Box<CommitHook>,
}

type CommitHook = dyn Fn(&[Write]) + Send + Sync;

impl Observed {
    fn new(disk: &Disk, after_commit: impl Fn(&[Write]) + Send + Sync + 'static) -> Self {
        let engine = engine_on(disk).unwrap();
        Self { engine, read_bytes: Arc::default(), after_commit: Box::new(after_commit) }
    }
}

impl fmt::Debug for Observed {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Observed")
    }
}

impl LogEngine for Observed {
    fn commit(&self, writes: &[Write]) -> Result<(), EngineError> {
        self.engine.commit(writes).inspect(|()| (self.after_commit)(writes))
    }

    fn read(&self, range: Range<u64>, limit: usize) -> Result<Vec<(u64, Vec<u8>)>, EngineError> {
        let records = self.engine.read(range, limit)?;
        self.read_bytes.fetch_add(records.iter().map(|(_, record)| record.len()).sum(), Ordering::Relaxed);
        Ok(records)
    }

    fn note(&self, slot: Slot) -> Result<Option<Vec<u8>>, EngineError> {
        self.engine.note(slot)
    }
}

#[tokio::test]
async fn engine_panic_is_returned_as_error() {
    let stop = StopCause::default();
    let panics = Observed::new(&Disk::new(), |writes| {
        assert!(!writes.iter().any(|write| matches!(write, Write::Put { .. })), "as intended");
    });
    let (mut log, writer) = open_on(panics, stop.clone()).unwrap();

    log.blocking_append(commands(1)).await.unwrap_err();

    assert_eq!(stop.or(&""), "the storage engine of the Raft log panicked");
    close(log, writer).await;
}

/// A disk with a log that contains `writes`.
fn written(writes: &[Write]) -> Disk {
    let disk = Disk::new();
    engine_on(&disk).unwrap().commit(writes).unwrap();
    disk
}

#[test]
fn corrupt_entry_is_detected_on_open() {
    let first = Write::entry(&commands(1)[0]).unwrap();
    let second = Write::Put { index: 1, record: vec![1, 1, 0] };

    let refused = open(&written(&[first, second])).unwrap_err();

    assert_eq!(refused.to_string(), "cannot read log entry 1");
}

#[test]
fn corrupt_metadata_is_detected_on_open() {
    let vote = Write::Note { slot: Slot::Vote, record: vec![9] };

    let refused = open(&written(&[vote])).unwrap_err();

    assert_eq!(refused.to_string(), "cannot read the Raft log's `vote` record");
}

#[test]
fn missing_entry_is_detected_on_open() {
    let writes = [0, 2].map(|index| Write::entry(&command(index, Vec::new())).unwrap());

    let refused = open(&written(&writes)).unwrap_err();

    assert_matches!(refused, LogOpenError::Hole { expected: 1, found: 2 }, "{refused}");
}

#[tokio::test]
async fn corruption_anywhere_is_detected_or_harmless() {
    let disk = Disk::new();
    let (mut log, writer) = open(&disk).unwrap();
    log.save_vote(&Vote::new(7, 1)).await.unwrap();
    log.blocking_append(commands(50)).await.unwrap();
    close(log, writer).await;
    let mut refused = 0;

    for offset in (0..disk.size()).step_by(997) {
        let damaged = disk.with_a_flipped_byte(offset);
        let Ok(engine) = engine_on(&damaged) else {
            refused += 1;
            continue;
        };
        match open_on(engine, StopCause::default()) {
            Err(_) => refused += 1,
            Ok((mut log, writer)) => {
                assert_eq!(contents(&mut log).await, (Some(Vote::new(7, 1)), commands(50)), "at {offset}");
                close(log, writer).await;
            }
        }
    }

    assert!(refused > 0);
}

#[tokio::test]
async fn limited_read_is_empty_if_start_was_purged() {
    let (mut log, writer) = open(&Disk::new()).unwrap();
    log.blocking_append(commands(10)).await.unwrap();
    log.purge(log_id(1, 4)).await.unwrap();

    let mut reader = log.get_log_reader().await;

    assert_eq!(reader.limited_get_log_entries(3, 8).await.unwrap(), []);
    assert_eq!(reader.limited_get_log_entries(5, 8).await.unwrap(), commands(10)[5..8]);
    close(log, writer).await;
}

#[tokio::test]
async fn limited_read_loads_little_more_than_needed() {
    const LARGE: usize = 100 << 10;
    let disk = Disk::new();
    let (mut log, writer) = open(&disk).unwrap();
    let large: Vec<Entry> = (0..200).map(|index| command(index, vec![7; LARGE])).collect();
    log.blocking_append(large.clone()).await.unwrap();
    close(log, writer).await;
    let counts = Observed::new(&disk, |_| ());
    let read = Arc::clone(&counts.read_bytes);
    let (mut log, writer) = open_on(counts, StopCause::default()).unwrap();
    let mut reader = log.get_log_reader().await;
    read.store(0, Ordering::Relaxed);

    let sent = reader.limited_get_log_entries(0, 200).await.unwrap();

    assert_eq!(sent.len(), 11);
    let read = read.load(Ordering::Relaxed);
    assert!(read <= 40 * LARGE, "{read} bytes were read");
    assert!(reader.try_get_log_entries(..).await.unwrap() == large, "an unlimited read returns every entry");
    close(log, writer).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn read_during_truncation_returns_remaining_entries() {
    let disk = Disk::new();
    let (mut log, writer) = open(&disk).unwrap();
    log.blocking_append(commands(10)).await.unwrap();
    close(log, writer).await;
    let (truncated, is_truncated) = mpsc::channel();
    let (go, go_on) = mpsc::channel();
    let go_on = Mutex::new(go_on);
    let slow = Observed::new(&disk, move |writes| {
        if writes.iter().any(|write| matches!(write, Write::TruncateFrom(_))) {
            truncated.send(()).unwrap();
            go_on.lock().recv().unwrap();
        }
    });
    let (mut log, writer) = open_on(slow, StopCause::default()).unwrap();
    let mut reader = log.get_log_reader().await;

    let mut truncation = JoinSet::new();
    truncation.spawn(async move {
        log.truncate_after(Some(log_id(1, 6))).await.unwrap();
        log
    });
    spawn_blocking(move || is_truncated.recv().unwrap()).await.unwrap();
    let read = reader.try_get_log_entries(0..10).await;
    go.send(()).unwrap();

    assert_eq!(read.unwrap(), commands(10)[..7]);
    let log = truncation.join_next().await.unwrap().unwrap();
    assert_eq!(reader.try_get_log_entries(0..10).await.unwrap(), commands(10)[..7]);
    close(log, writer).await;
}

#[tokio::test]
async fn zeroed_sector_in_closed_log_is_detected_or_harmless() {
    const SECTOR: usize = 512;
    let disk = Disk::new();
    let (mut log, writer) = open(&disk).unwrap();
    log.save_vote(&Vote::new(7, 1)).await.unwrap();
    let entries: Vec<Entry> = (0..5).map(|index| command(index, vec![7; 900])).collect();
    for entry in &entries {
        log.blocking_append([entry.clone()]).await.unwrap();
    }
    close(log, writer).await;
    let mut refused = 0;

    for offset in (0..disk.size()).step_by(SECTOR) {
        let damaged = disk.after_a_crash(Keep::Nothing);
        damaged.write(offset as u64, &[0; SECTOR]).unwrap();
        damaged.sync().unwrap();
        let Ok((mut log, writer)) =
            engine_on(&damaged).map(|engine| open_on(engine, StopCause::default()).unwrap())
        else {
            refused += 1;
            continue;
        };
        assert_eq!(contents(&mut log).await, (Some(Vote::new(7, 1)), entries.clone()), "at {offset}");
        close(log, writer).await;
    }

    assert!(refused > 5, "{refused}");
}
