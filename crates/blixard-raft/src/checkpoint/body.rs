//! A checkpoint in openraft's hands: a file of the store, or one that was just received.
//!
//! Owns the life of a received file: it is removed with this. Unread until it is
//! installed or sent: openraft asks for a checkpoint oftener than it needs it.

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

/// How much of a checkpoint is sent at once; a few are on their way at a time. Far below what a gRPC
/// message may have, and long enough that the work for each does not count.
const PIECE_BYTES: usize = 256 * 1024;

/// A checkpoint file.
#[derive(Debug)]
pub(crate) struct CheckpointBody {
    files: SharedFiles,
    offload: Offload,
    path: PathBuf,
    origin: Origin,
}

#[derive(Debug)]
enum Origin {
    /// A file of the store, and who hears if it cannot be read any more.
    Store { unreadable: Arc<Notify> },
    /// A snapshot.
    Peer { _removed: Received },
}

/// A file that goes when this goes.
#[derive(Debug)]
struct Received(SharedFiles, PathBuf);

impl Drop for Received {
    fn drop(&mut self) {
        let Self(files, path) = self;
        match files.remove(path) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            // Removed at the next start.
            Err(error) => tracing::warn!(path = %path.display(), %error, "cannot remove a received file"),
        }
    }
}

impl CheckpointBody {
    /// A file of the store.
    pub(super) fn stored(
        files: SharedFiles,
        offload: Offload,
        path: PathBuf,
        unreadable: Arc<Notify>,
    ) -> Self {
        Self { files, offload, path, origin: Origin::Store { unreadable } }
    }

    /// A file that is being received.
    pub(super) fn received(files: SharedFiles, offload: Offload, path: PathBuf) -> Self {
        let received = Received(Arc::clone(&files), path.clone());
        Self { files, offload, path, origin: Origin::Peer { _removed: received } }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The state, checked.
    pub(crate) fn read(&self) -> Result<Vec<u8>, CheckpointError> {
        self.load().map(|(_, state)| state)
    }

    fn load(&self) -> Result<(SnapshotMeta, Vec<u8>), CheckpointError> {
        let (files, path) = (self.files.as_ref(), &self.path);
        match &self.origin {
            Origin::Peer { .. } => snapshot::read(files, path),
            Origin::Store { unreadable } => file::read(files, path).inspect_err(|error| {
                if !error.is_gone() {
                    unreadable.notify_one();
                }
            }),
        }
    }

    /// As a snapshot, in pieces. It is read, whole, when the first is asked for: a peer that is down is tried many times
    /// a second. Of one that cannot be read, or was replaced by then, there are none, which its receiver refuses.
    pub(crate) fn pieces(self) -> BoxStream<'static, Bytes> {
        let offload = self.offload.clone();
        let load = move || {
            let (meta, state) = self.load().map_err(io::Error::other)?;
            let (mut pieces, mut state) = (vec![snapshot::head(&meta, &state)?.into()], Bytes::from(state));
            while !state.is_empty() {
                pieces.push(state.split_to(state.len().min(PIECE_BYTES)));
            }
            Ok(pieces)
        };
        let loaded = async move {
            on_disk(&offload, load).await.unwrap_or_else(|error| {
                tracing::warn!(error = blixard_types::chain(&error), "a checkpoint is not sent");
                Vec::new()
            })
        };
        stream::once(loaded).flat_map(stream::iter).boxed()
    }
}

/// Does something that blocks.
pub(super) async fn on_disk<T: Send + 'static>(
    offload: &Offload,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    offload.run(work).await.map_err(io::Error::other)?
}
