//! The directory of checkpoints: which one counts.
//!
//! Owns the rule that only the newest counts, and that the one before it goes only when the newest is
//! durable. A damaged newest one is an error, not a reason to take an older: the log before it may
//! be gone. While the node runs it has the state in memory, and writes such a one anew.

use std::cmp;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use openraft::storage::Snapshot;
use tokio::sync::Notify;

use super::body::CheckpointBody;
use super::{CheckpointError, file};
use crate::files::{Files, SharedFiles};
use crate::offload::Offload;
use crate::types::SnapshotMeta;

/// The extension of a checkpoint that is whole.
const EXTENSION: &str = "redb";

/// What a checkpoint of our own leaves free: the log, without which the server stops, grows while it is written.
const LEFT_FOR_THE_LOG: u64 = 4 << 20;

/// What a checkpoint covers, and the state.
type Loaded = (SnapshotMeta, Vec<u8>);
type CurrentSnapshot = openraft::alias::SnapshotOf<crate::types::TypeConfig, CheckpointBody>;

/// The checkpoints of one node.
#[derive(Debug)]
pub(crate) struct CheckpointStore {
    files: SharedFiles,
    offload: Offload,
    directory: PathBuf,
    /// Held while a checkpoint is written, so that they are written one at a time.
    writing: Mutex<()>,
    /// Held for a moment only: the thread of the consensus asks for it.
    current: Mutex<Option<Current>>,
    /// How many were received, so that two at once do not share a name.
    received: AtomicU64,
    unreadable: Arc<Notify>,
}

#[derive(Debug, Clone)]
struct Current {
    meta: SnapshotMeta,
    path: PathBuf,
}

impl CheckpointStore {
    /// Opens the directory, removes what a crash left half done, and loads the newest checkpoint.
    pub(crate) fn open(
        files: SharedFiles,
        offload: Offload,
        directory: &Path,
    ) -> Result<(Self, Option<Loaded>), CheckpointError> {
        let failed = |source| CheckpointError::Directory { path: directory.to_owned(), source };
        files.make_directory(directory).map_err(failed)?;
        let mut whole = sorted_files(files.as_ref(), directory).map_err(failed)?;
        let loaded = match whole.pop() {
            None => None,
            Some(path) => Some((file::read(files.as_ref(), &path)?, path)),
        };
        if loaded.is_some() {
            // A process that was killed may not have come to this, and the log is purged by what is found.
            files.sync_directory(directory).map_err(failed)?;
        }
        for older in whole {
            files.remove(&older).map_err(failed)?;
        }
        let current =
            loaded.as_ref().map(|((meta, _), path)| Current { meta: meta.clone(), path: path.clone() });
        let store = Self {
            files,
            offload,
            directory: directory.to_owned(),
            writing: Mutex::new(()),
            current: Mutex::new(current),
            received: AtomicU64::new(0),
            unreadable: Arc::default(),
        };
        Ok((store, loaded.map(|(checkpoint, _)| checkpoint)))
    }

    /// Makes a checkpoint durable and current, unless the current one covers as much already, and
    /// removes the one before. Blocks for as long as the disk takes.
    pub(crate) fn save(&self, meta: SnapshotMeta, state: &[u8]) -> Result<CurrentSnapshot, CheckpointError> {
        let _one_at_a_time = self.begin_writing();
        let will_do = |current: &CurrentSnapshot| match current.meta.last_log_id.cmp(&meta.last_log_id) {
            cmp::Ordering::Greater => true,
            cmp::Ordering::Equal => file::read(self.files.as_ref(), current.snapshot.path()).is_ok(),
            cmp::Ordering::Less => false,
        };
        if let Some(current) = self.current().filter(will_do) {
            return Ok(current);
        }
        let path = self.directory.join(name(&meta));
        file::write(self.files.as_ref(), &path, &meta, state)?;
        Ok(self.replace(Current { meta, path }))
    }

    /// The same, if that leaves room for the log.
    pub(crate) fn save_if_room(
        &self,
        meta: SnapshotMeta,
        state: &[u8],
    ) -> Result<CurrentSnapshot, CheckpointError> {
        let path = self.directory.join(name(&meta));
        file::check_room(self.files.as_ref(), &path, state.len() as u64 + LEFT_FOR_THE_LOG)?;
        self.save(meta, state)
    }

    /// Where the next one that is received is written. A crash leaves it to the next start.
    pub(super) fn landing(&self) -> CheckpointBody {
        let number = self.received.fetch_add(1, Ordering::Relaxed);
        let path = self.directory.join(format!("received-{number}.{}", file::TEMPORARY));
        CheckpointBody::received(Arc::clone(&self.files), self.offload.clone(), path)
    }

    /// Is notified when the current one is needed and cannot be read.
    pub(crate) fn unreadable(&self) -> Arc<Notify> {
        Arc::clone(&self.unreadable)
    }

    pub(super) fn files(&self) -> SharedFiles {
        Arc::clone(&self.files)
    }

    pub(super) fn offload(&self) -> &Offload {
        &self.offload
    }

    /// Bytes of all files, half-written ones included.
    pub(crate) fn size(&self) -> io::Result<u64> {
        let mut size = 0;
        for found in self.files.list(&self.directory)? {
            match self.files.size(&found) {
                Ok(bytes) => size += bytes,
                // Replaced meanwhile.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(size)
    }

    fn replace(&self, saved: Current) -> CurrentSnapshot {
        let snapshot = self.snapshot(&saved);
        let before = self.lock().replace(saved);
        if let Some(before) = before
            && before.path != snapshot.snapshot.path()
            && let Err(error) = self.files.remove(&before.path)
        {
            // Removed at the next start.
            tracing::warn!(path = %before.path.display(), %error, "cannot remove an old checkpoint");
        }
        snapshot
    }

    /// The newest checkpoint.
    pub(crate) fn current(&self) -> Option<CurrentSnapshot> {
        self.lock().as_ref().map(|current| self.snapshot(current))
    }

    /// What openraft is told when no checkpoint could be written: the newest again, or one that covers nothing. It goes on
    /// with either as before.
    pub(crate) fn unchanged(&self) -> CurrentSnapshot {
        let nothing = || Current { meta: SnapshotMeta::default(), path: self.directory.join("none") };
        self.current().unwrap_or_else(|| self.snapshot(&nothing()))
    }

    fn snapshot(&self, current: &Current) -> CurrentSnapshot {
        let path = current.path.clone();
        let body =
            CheckpointBody::stored(Arc::clone(&self.files), self.offload.clone(), path, self.unreadable());
        Snapshot { meta: current.meta.clone(), snapshot: body }
    }

    fn begin_writing(&self) -> MutexGuard<'_, ()> {
        // Who panicked while it wrote has left a file that no name counts.
        self.writing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Current>> {
        // The value is replaced whole.
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The checkpoints in a directory, oldest first. Removes half-written ones; leaves other files alone.
fn sorted_files(files: &dyn Files, directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut whole = Vec::new();
    for path in files.list(directory)? {
        match path.extension().and_then(|extension| extension.to_str()) {
            Some(EXTENSION) => whole.push(path),
            Some(file::TEMPORARY) => files.remove(&path)?,
            _ => {}
        }
    }
    whole.sort();
    Ok(whole)
}

/// A name that sorts by what it covers.
fn name(meta: &SnapshotMeta) -> String {
    let (next, term) = meta.last_log_id.map_or((0, 0), |id| (id.index + 1, id.leader_id.term));
    format!("{term:020}-{next:020}.{EXTENSION}")
}
