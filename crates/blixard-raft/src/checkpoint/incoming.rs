//! Receives a snapshot into a temporary file, syncs it, and verifies it.
//!
//! An incomplete or corrupt snapshot is rejected and removed. Only one chunk is in memory at a time.

use std::io;

use blixard_core::ports::peer::{PeerRefusal, ReceivedMessages};
use futures_util::StreamExt as _;

use super::body::{CheckpointBody, on_disk};
use super::store::CheckpointStore;
use super::{file, snapshot};
use crate::types::SnapshotMeta;

pub(crate) async fn receive(
    store: &CheckpointStore,
    mut chunks: ReceivedMessages,
) -> Result<(SnapshotMeta, CheckpointBody), PeerRefusal> {
    let body = store.incoming_file();
    let offload = store.offload();
    let (files, path) = (store.files(), body.path().to_owned());
    let create = move || files.create(&path);
    let mut file = on_disk(offload, create).await.map_err(|error| refused(&error))?;
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk?;
        file = on_disk(offload, move || file.write_all(&chunk).map(|()| file))
            .await
            .map_err(|error| refused(&error))?;
    }
    let (files, path) = (store.files(), body.path().to_owned());
    let checked = on_disk(offload, move || {
        file.sync()?;
        drop(file);
        // Check the free space now. The checkpoint made from this snapshot needs the snapshot's size plus some
        // overhead, and failing to write it stops the node.
        let room = file::check_free_space(files.as_ref(), &path, file::OVERHEAD_BYTES);
        Ok(room.and_then(|()| snapshot::check(files.as_ref(), &path)))
    });
    let meta = checked.await.map_err(|error| refused(&error))?.map_err(|bad| {
        tracing::warn!(error = %bad, "rejected a received snapshot");
        PeerRefusal::Snapshot { reason: bad.to_string() }
    })?;
    Ok((meta, body))
}

fn refused(error: &io::Error) -> PeerRefusal {
    tracing::warn!(%error, "cannot store a received snapshot");
    PeerRefusal::Snapshot { reason: error.to_string() }
}
