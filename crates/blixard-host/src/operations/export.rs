//! Hands the image of an export to the server that asks for it.

use std::collections::BTreeMap;
use std::time::Duration;

use blixard_api::v1::ExportVolumeResponse;
use blixard_api::v1::export_volume_response::{self as wire, Part};
use blixard_core::ports::copies::{Extent, Job};
use blixard_types::{OperationId, chain};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tonic::Status;

use super::Worker;

/// How long each side waits for the other.
const MEETING_TIMEOUT: Duration = Duration::from_secs(30);
const EXTENTS_QUEUED: usize = 2;

type Parts = mpsc::Sender<Result<ExportVolumeResponse, Status>>;

/// The exports that wait for their reader.
#[derive(Clone, Default)]
pub(super) struct Exports(watch::Sender<BTreeMap<OperationId, mpsc::Sender<Parts>>>);

impl Exports {
    /// The server may learn of the phase before this host does.
    pub(super) async fn read(
        &self,
        id: OperationId,
    ) -> Result<mpsc::Receiver<Result<ExportVolumeResponse, Status>>, Status> {
        let mut waiting = self.0.subscribe();
        let found = timeout(MEETING_TIMEOUT, waiting.wait_for(|all| all.contains_key(&id))).await;
        let export = found.ok().and_then(|all| all.ok()?.get(&id).cloned());
        let (parts, receiver) = mpsc::channel(EXTENTS_QUEUED);
        let accepted = export.and_then(|export| export.try_send(parts).ok());
        accepted
            .map(|()| receiver)
            .ok_or_else(|| Status::failed_precondition(format!("operation {id} has no image to send")))
    }
}

impl Worker {
    pub(super) async fn send(&self, job: Job) -> Result<(), String> {
        let (id, progress) = (job.order.key.operation, job.progress.clone());
        let mut image = self.copies.open(job).await.map_err(|error| chain(&error))?;
        let (sender, mut readers) = mpsc::channel(1);
        self.host.operations.exports.0.send_modify(|all| {
            all.retain(|_, export| !export.is_closed());
            all.insert(id, sender);
        });
        let gone = || "its client has disconnected".to_owned();
        let parts = timeout(MEETING_TIMEOUT, readers.recv()).await.ok().flatten().ok_or_else(gone)?;
        drop(readers);
        let send =
            async |part| parts.send(Ok(ExportVolumeResponse { part: Some(part) })).await.map_err(|_| gone());
        let size_bytes = image.size();
        send(Part::Header(wire::Header { size_bytes })).await?;
        while let Some(Extent { offset, data }) = image.next().await.map_err(|error| chain(&error))? {
            progress(offset + data.len() as u64, size_bytes);
            send(Part::Extent(wire::Extent { offset, data: data.into() })).await?;
        }
        send(Part::End(wire::End {})).await
    }
}
