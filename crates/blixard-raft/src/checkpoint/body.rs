//! The checkpoint handle that openraft passes around: a stored file, or a received snapshot.
//!
//! A received file is removed when its handle is dropped. Files are read only when they are installed or sent, because
//! openraft requests checkpoints more often than it needs them.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use blixard_core::ports::BoxStream;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use tokio::sync::Notify;

use super::{CheckpointError, file, snapshot};
use crate::files::SharedFiles;
use crate::offload::Offload;
use crate::types::SnapshotMeta;

/// Chunk size for sending a checkpoint. It is far below the gRPC message limit, and large enough to make the overhead
/// per chunk negligible.
const CHUNK_BYTES: usize = 256 * 1024;

/// A file that holds a checkpoint: a saved copy of the replicated state.
#[derive(Debug)]
pub(crate) struct CheckpointBody {
    files: SharedFiles,
    offload: Offload,
    path: PathBuf,
    origin: Origin,
}

#[derive(Debug)]
enum Origin {
    /// A checkpoint in this node's checkpoint directory. `unreadable` is notified if the file cannot be read.
    Store { unreadable: Arc<Notify> },
    /// A snapshot received from a peer, which is deleted on drop.
    Peer,
}

impl Drop for CheckpointBody {
    fn drop(&mut self) {
        // If the snapshot file cannot be removed now, the daemon's next start removes it.
        if matches!(self.origin, Origin::Peer)
            && let Err(error) = self.files.remove(&self.path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %self.path.display(), %error, "cannot remove a received snapshot");
        }
    }
}

impl CheckpointBody {
    pub(super) fn stored(
        files: SharedFiles,
        offload: Offload,
        path: PathBuf,
        unreadable: Arc<Notify>,
    ) -> Self {
        Self { files, offload, path, origin: Origin::Store { unreadable } }
    }

    /// Creates the handle of a temporary file for a snapshot that is being received from a peer.
    pub(super) fn received(files: SharedFiles, offload: Offload, path: PathBuf) -> Self {
        Self { files, offload, path, origin: Origin::Peer }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Reads and verifies the replicated state in the checkpoint.
    pub(crate) fn read(&self) -> Result<Vec<u8>, CheckpointError> {
        self.load().map(|(_, state)| state)
    }

    fn load(&self) -> Result<(SnapshotMeta, Vec<u8>), CheckpointError> {
        let (files, path) = (self.files.as_ref(), &self.path);
        match &self.origin {
            Origin::Peer => snapshot::read(files, path),
            Origin::Store { unreadable } => file::read(files, path).inspect_err(|error| {
                if !error.is_gone() {
                    unreadable.notify_one();
                }
            }),
        }
    }

    /// Streams the checkpoint as snapshot chunks.
    ///
    /// The file is read only when the first chunk is polled, because a peer that is down is retried many times a
    /// second. If it is unreadable or was replaced by then, the stream is empty and the receiver rejects it.
    pub(crate) fn chunks(self) -> BoxStream<'static, Bytes> {
        let offload = self.offload.clone();
        let load = move || {
            let (meta, state) = self.load().map_err(io::Error::other)?;
            let (mut chunks, mut state) = (vec![snapshot::head(&meta, &state)?.into()], Bytes::from(state));
            while !state.is_empty() {
                chunks.push(state.split_to(state.len().min(CHUNK_BYTES)));
            }
            Ok(chunks)
        };
        let loaded = async move {
            on_disk(&offload, load).await.unwrap_or_else(|error| {
                tracing::warn!(error = blixard_model::chain(&error), "cannot send a checkpoint");
                Vec::new()
            })
        };
        stream::once(loaded).flat_map(stream::iter).boxed()
    }
}

/// Runs blocking disk I/O.
pub(super) async fn on_disk<T: Send + 'static>(
    offload: &Offload,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    offload.run(work).await.map_err(io::Error::other)?
}
