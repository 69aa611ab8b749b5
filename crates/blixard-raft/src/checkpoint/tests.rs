use std::assert_matches;
use std::fs;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use super::store::CheckpointStore;
use super::{CheckpointError, file, snapshot};
use crate::files::{Files as _, RealFiles};
use crate::offload::Offload;
use crate::testing::Files;
use crate::types::{SnapshotMeta, StoredMembership, log_id};

type Loaded = (SnapshotMeta, Vec<u8>);

fn open(directory: &Path) -> (CheckpointStore, Option<Loaded>) {
    CheckpointStore::open(Arc::new(RealFiles), Offload::Threads, directory).unwrap()
}

fn read(path: &Path) -> Result<Loaded, CheckpointError> {
    file::read(&RealFiles, path)
}

fn write(path: &Path, meta: &SnapshotMeta, state: &[u8]) -> Result<(), CheckpointError> {
    file::write(&RealFiles, path, meta, state)
}

/// Encodes a checkpoint in the snapshot format.
pub(crate) fn encoded(meta: &SnapshotMeta, state: &[u8]) -> Vec<u8> {
    [&snapshot::head(meta, state).unwrap(), state].concat()
}

fn meta(term: u64, index: u64) -> SnapshotMeta {
    SnapshotMeta { last_log_id: Some(log_id(term, index)), last_membership: StoredMembership::default() }
}

fn files(directory: &Path) -> usize {
    fs::read_dir(directory).unwrap().count()
}

#[test]
fn checkpoint_round_trips_through_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.redb");
    let large: Vec<u8> = (0..250).cycle().take(600_000).collect();
    for state in [&b""[..], b"state", &large] {
        write(&path, &meta(2, 5), state).unwrap();
        assert_eq!(read(&path).unwrap(), (meta(2, 5), state.to_vec()));
    }
    assert_eq!(files(directory.path()), 1);
}

#[test]
fn truncated_checkpoint_is_reported_as_damage() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.redb");
    write(&path, &meta(2, 5), b"state").unwrap();
    let whole = fs::read(&path).unwrap();
    for length in (0..512).chain((512..whole.len()).step_by(256)) {
        fs::write(&path, &whole[..length]).unwrap();
        assert!(read(&path).unwrap_err().is_damage(), "{length} bytes: {:?}", read(&path));
    }
}

#[test]
fn bit_flip_is_detected_or_harmless() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.redb");
    write(&path, &meta(2, 5), b"state").unwrap();
    let whole = fs::read(&path).unwrap();
    let in_use = |bit: &usize| bit / 8 < 512 || whole[bit / 8] != 0;
    for bit in (0..whole.len() * 8).step_by(7).filter(in_use) {
        let mut damaged = whole.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        fs::write(&path, damaged).unwrap();
        if let Ok(found) = read(&path) {
            assert_eq!(found, (meta(2, 5), b"state".to_vec()), "bit {bit}");
        }
    }
}

#[test]
fn unsupported_version_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.redb");
    fs::write(&path, b"").unwrap();
    file::fill(RealFiles.open_at_offsets(&path).unwrap(), 2, b"{}", b"state").unwrap();
    assert_matches!(read(&path), Err(CheckpointError::Version { found: 2, .. }));

    let mut sent = encoded(&meta(2, 5), b"state");
    sent[8] = 2;
    fs::write(&path, sent).unwrap();
    assert_matches!(snapshot::check(&RealFiles, &path), Err(CheckpointError::Version { found: 2, .. }));
}

#[test]
fn only_newest_checkpoint_is_kept() {
    let directory = tempfile::tempdir().unwrap();
    let (store, none) = open(directory.path());
    assert!(none.is_none());
    for index in [9, 10, 100] {
        store.save(meta(2, index), format!("at {index}").as_bytes()).unwrap();
    }
    assert_eq!(files(directory.path()), 1);

    let (store, newest) = open(directory.path());

    assert_eq!(newest, Some((meta(2, 100), b"at 100".to_vec())));
    assert_eq!(store.current().unwrap().meta, meta(2, 100));
}

#[test]
fn newest_checkpoint_wins_after_crash() {
    let directory = tempfile::tempdir().unwrap();
    let (store, _) = open(directory.path());
    store.save(meta(2, 9), b"older").unwrap();
    let older = store.current().unwrap().snapshot.path().to_owned();
    let kept = fs::read(&older).unwrap();
    store.save(meta(3, 8), b"newer term").unwrap();
    fs::write(&older, kept).unwrap();

    let (_, newest) = open(directory.path());

    assert_eq!(newest, Some((meta(3, 8), b"newer term".to_vec())));
    assert!(!older.exists());
}

#[test]
fn temporary_file_is_removed_on_open() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("half.tmp"), b"BLX").unwrap();

    let (_, newest) = open(directory.path());

    assert!(newest.is_none());
    assert_eq!(files(directory.path()), 0);
}

/// The Raft thread calls `current`, and must not wait for the disk.
#[test]
fn current_does_not_block_during_write() {
    let directory = tempfile::tempdir().unwrap();
    let files = Files::default();
    let (store, _) =
        CheckpointStore::open(Arc::new(files.clone()), Offload::Threads, directory.path()).unwrap();
    store.save(meta(2, 9), b"older").unwrap();
    let (store, (sender, receiver)) = (Arc::new(store), mpsc::channel());
    let asked = Arc::clone(&store);
    files.at_the_next_sync(move || {
        thread::spawn(move || sender.send(asked.current().map(|current| current.meta)));
        let known = receiver.recv_timeout(Duration::from_secs(10)).expect("`current` blocked on the disk");
        assert_eq!(known, Some(meta(2, 9)));
    });

    store.save(meta(2, 10), b"newer").unwrap();

    assert_eq!(store.current().unwrap().meta, meta(2, 10));
}

#[test]
fn older_checkpoint_does_not_replace_newer() {
    let directory = tempfile::tempdir().unwrap();
    let (store, _) = open(directory.path());
    store.save(meta(2, 10), b"newer").unwrap();

    let current = store.save(meta(2, 9), b"late").unwrap();

    assert_eq!(current.meta, meta(2, 10));
    assert_eq!(current.snapshot.read().unwrap(), b"newer");
}
