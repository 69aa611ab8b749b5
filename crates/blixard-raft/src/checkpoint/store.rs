//! The checkpoint directory.
//!
//! Only the newest checkpoint is used, and the previous one is removed once the newest is durable. A corrupt newest
//! checkpoint is an error at startup. An older one is no fallback, because the log entries after it may be purged. A
//! running node rewrites a corrupt checkpoint from its in-memory state.

use std::cmp;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use blixard_core::ports::peer::{PeerRefusal, ReceivedMessages};
use futures_util::StreamExt as _;
use openraft::storage::Snapshot;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::body::{CheckpointBody, on_disk};
use super::{CheckpointError, file, snapshot};
use crate::files::{Files, SharedFiles};
use crate::offload::Offload;
use crate::types::SnapshotMeta;

/// The file extension of a complete checkpoint.
const EXTENSION: &str = "redb";

/// Disk space that must stay free when this node writes its own checkpoint. The Raft log keeps growing meanwhile, and
/// the server stops if the log cannot grow.
const LOG_RESERVE_BYTES: u64 = 4 << 20;

/// A loaded checkpoint: its metadata and the encoded replicated state.
type Loaded = (SnapshotMeta, Vec<u8>);
type CurrentSnapshot = openraft::alias::SnapshotOf<crate::types::TypeConfig, CheckpointBody>;

/// One node's checkpoints: saved copies of the replicated state.
#[derive(Debug)]
pub(crate) struct CheckpointStore {
    files: SharedFiles,
    offload: Offload,
    directory: PathBuf,
    /// Serialises checkpoint writes.
    writing: Mutex<()>,
    /// The newest checkpoint. The lock is held only briefly, because the Raft thread takes it.
    current: Mutex<Option<Current>>,
    /// Counter that gives each snapshot received from a peer a unique file name.
    received: AtomicU64,
    unreadable: Arc<Notify>,
}

#[derive(Debug, Clone)]
struct Current {
    meta: SnapshotMeta,
    path: PathBuf,
}

impl CheckpointStore {
    /// Opens the directory, removes the leftovers of a crash, and loads the newest checkpoint.
    pub(crate) fn open(
        files: SharedFiles,
        offload: Offload,
        directory: &Path,
    ) -> Result<(Self, Option<Loaded>), CheckpointError> {
        let failed = |source| CheckpointError::Directory { path: directory.to_owned(), source };
        files.make_directory(directory).map_err(failed)?;
        let mut complete = sorted_files(files.as_ref(), directory).map_err(failed)?;
        let newest = complete.pop();
        let loaded = newest.as_ref().map(|path| file::read(files.as_ref(), path)).transpose()?;
        if loaded.is_some() {
            // Sync the directory, because a killed process may not have synced the checkpoint's rename, and the Raft
            // log will be purged based on this checkpoint.
            files.sync_directory(directory).map_err(failed)?;
        }
        for older in complete {
            files.remove(&older).map_err(failed)?;
        }
        let current =
            loaded.as_ref().zip(newest).map(|((meta, _), path)| Current { meta: meta.clone(), path });
        let store = Self {
            files,
            offload,
            directory: directory.to_owned(),
            writing: Mutex::new(()),
            current: Mutex::new(current),
            received: AtomicU64::new(0),
            unreadable: Arc::default(),
        };
        Ok((store, loaded))
    }

    /// Writes a checkpoint durably, makes it current, and removes the previous one. Does nothing if the current one
    /// covers at least as much. Blocks on disk I/O.
    pub(crate) fn save(&self, meta: SnapshotMeta, state: &[u8]) -> Result<CurrentSnapshot, CheckpointError> {
        let _one_at_a_time = self.writing.lock();
        let is_sufficient = |current: &CurrentSnapshot| match current.meta.last_log_id.cmp(&meta.last_log_id)
        {
            cmp::Ordering::Greater => true,
            cmp::Ordering::Equal => file::read(self.files.as_ref(), current.snapshot.path()).is_ok(),
            cmp::Ordering::Less => false,
        };
        if let Some(current) = self.current().filter(is_sufficient) {
            return Ok(current);
        }
        let path = self.directory.join(name(&meta));
        file::write(self.files.as_ref(), &path, &meta, state)?;
        Ok(self.replace(Current { meta, path }))
    }

    /// Like `save`, but fails if writing the checkpoint would leave too little disk space for the Raft log.
    pub(crate) fn save_if_space(
        &self,
        meta: SnapshotMeta,
        state: &[u8],
    ) -> Result<CurrentSnapshot, CheckpointError> {
        let path = self.directory.join(name(&meta));
        file::check_free_space(self.files.as_ref(), &path, state.len() as u64 + LOG_RESERVE_BYTES)?;
        self.save(meta, state)
    }

    /// Receives a snapshot into a temporary file, syncs it, and verifies it. Only one chunk is in memory at a time.
    ///
    /// An incomplete or corrupt snapshot is rejected and removed. After a crash, the next start removes the file.
    pub(crate) async fn receive(
        &self,
        mut chunks: ReceivedMessages,
    ) -> Result<(SnapshotMeta, CheckpointBody), PeerRefusal> {
        let refused = |error: io::Error| {
            tracing::warn!(%error, "cannot store a received snapshot");
            PeerRefusal::Snapshot { reason: error.to_string() }
        };
        let number = self.received.fetch_add(1, Ordering::Relaxed);
        let path = self.directory.join(format!("received-{number}.{}", file::TEMPORARY));
        let body = CheckpointBody::received(Arc::clone(&self.files), self.offload.clone(), path.clone());
        let files = Arc::clone(&self.files);
        let mut file = on_disk(&self.offload, move || files.create(&path)).await.map_err(refused)?;
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk?;
            let write = move || file.write_all(&chunk).map(|()| file);
            file = on_disk(&self.offload, write).await.map_err(refused)?;
        }
        let files = Arc::clone(&self.files);
        let path = body.path().to_owned();
        let checked = on_disk(&self.offload, move || {
            file.sync()?;
            drop(file);
            // Check the free space now. The checkpoint made from this snapshot needs the snapshot's size plus some
            // overhead, and failing to write it stops the node.
            let room = file::check_free_space(files.as_ref(), &path, file::OVERHEAD_BYTES);
            Ok(room.and_then(|()| snapshot::check(files.as_ref(), &path)))
        });
        let meta = checked.await.map_err(refused)?.map_err(|error| {
            tracing::warn!(%error, "rejected a received snapshot");
            PeerRefusal::Snapshot { reason: error.to_string() }
        })?;
        Ok((meta, body))
    }

    /// Returns a signal that is notified when the current checkpoint is needed but cannot be read.
    pub(crate) fn unreadable(&self) -> Arc<Notify> {
        Arc::clone(&self.unreadable)
    }

    /// Total size of the checkpoint files in bytes, including temporary ones.
    pub(crate) fn size(&self) -> io::Result<u64> {
        let mut size = 0;
        for found in self.files.list(&self.directory)? {
            match self.files.size(&found) {
                Ok(bytes) => size += bytes,
                // A newer checkpoint has replaced this file since the directory was listed.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(size)
    }

    fn replace(&self, saved: Current) -> CurrentSnapshot {
        let snapshot = self.snapshot(&saved);
        let before = self.current.lock().replace(saved);
        if let Some(before) = before
            && before.path != snapshot.snapshot.path()
            && let Err(error) = self.files.remove(&before.path)
        {
            // If the old checkpoint cannot be removed now, the daemon's next start removes it.
            tracing::warn!(path = %before.path.display(), %error, "cannot remove an old checkpoint");
        }
        snapshot
    }

    /// The newest checkpoint.
    pub(crate) fn current(&self) -> Option<CurrentSnapshot> {
        self.current.lock().as_ref().map(|current| self.snapshot(current))
    }

    /// The snapshot to return to openraft when no new checkpoint could be written: the current checkpoint, or an empty
    /// one. Either leaves openraft's state unchanged.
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
}

/// The checkpoints in a directory, oldest first. Removes temporary files and ignores unrelated ones.
fn sorted_files(files: &dyn Files, directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut complete = Vec::new();
    for path in files.list(directory)? {
        match path.extension().and_then(|extension| extension.to_str()) {
            Some(EXTENSION) => complete.push(path),
            Some(file::TEMPORARY) => files.remove(&path)?,
            _ => {}
        }
    }
    complete.sort();
    Ok(complete)
}

/// A checkpoint's file name, which sorts by Raft term and index.
fn name(meta: &SnapshotMeta) -> String {
    let (next, term) = meta.last_log_id.map_or((0, 0), |id| (id.index + 1, id.leader_id.term));
    format!("{term:020}-{next:020}.{EXTENSION}")
}
