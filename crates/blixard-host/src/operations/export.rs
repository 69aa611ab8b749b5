//! Hands the image of an export to the server that asks for it.
//!
//! The copy stays until a reader has ended the export, so that one that has lost its connection can continue.

use std::collections::BTreeMap;
use std::time::Duration;

use blixard_api::v1::export_volume_response::{self as wire, Part};
use blixard_api::v1::{ExportVolumeResponse, ReadExportRequest};
use blixard_core::ports::copies::{CopyError, Extent, ImageReader, Job, ProgressSink};
use blixard_model::{OperationId, chain};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tonic::Status;

use super::Worker;

/// How long a reader waits for this host to learn of the export.
const ORDER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an export waits for its next reader. The CLI reconnects for two minutes.
const READER_TIMEOUT: Duration = Duration::from_secs(150);
const EXTENTS_QUEUED: usize = 2;

type Response = Result<ExportVolumeResponse, Status>;

struct Reader {
    request: ReadExportRequest,
    parts: mpsc::Sender<Response>,
}

impl Reader {
    /// Returns false if the reader has disconnected before the end.
    async fn receive(&self, image: &mut dyn ImageReader, progress: &ProgressSink) -> Result<bool, CopyError> {
        let send = async |part| self.parts.send(Ok(ExportVolumeResponse { part: Some(part) })).await.is_ok();
        let size_bytes = image.size();
        image.seek(self.request.offset);
        let mut is_connected = send(Part::Header(wire::Header { size_bytes })).await;
        while is_connected && let Some(Extent { offset, data }) = image.next().await? {
            progress(offset + data.len() as u64, size_bytes);
            is_connected = send(Part::Extent(wire::Extent { offset, data: data.into() })).await;
        }
        Ok(send(Part::End(wire::End { is_kept_open: self.request.keep_open })).await)
    }
}

/// The exports that wait for their reader.
#[derive(Clone, Default)]
pub(super) struct Exports(watch::Sender<BTreeMap<OperationId, mpsc::Sender<Reader>>>);

impl Exports {
    pub(super) async fn read(&self, request: ReadExportRequest) -> Result<mpsc::Receiver<Response>, Status> {
        let id = OperationId(request.operation);
        let mut waiting = self.0.subscribe();
        let found = timeout(ORDER_TIMEOUT, waiting.wait_for(|all| all.contains_key(&id))).await;
        let export = found.ok().and_then(|all| all.ok()?.get(&id).cloned());
        let (parts, receiver) = mpsc::channel(EXTENTS_QUEUED);
        if export.is_none_or(|export| export.try_send(Reader { request, parts }).is_err()) {
            return Err(Status::failed_precondition(format!("operation {id} has no image to send")));
        }
        Ok(receiver)
    }
}

impl Worker {
    pub(super) async fn send(&self, job: Job) -> Result<(), String> {
        let id = job.order.key.operation;
        let progress = job.progress.clone();
        let mut image = self.copies.open(job).await.map_err(|error| chain(&error))?;
        let (sender, mut readers) = mpsc::channel(1);
        self.host.operations.exports.0.send_modify(|all| {
            all.retain(|_, export| !export.is_closed());
            all.insert(id, sender);
        });
        let mut is_sent = false;
        while let Ok(Some(reader)) = timeout(READER_TIMEOUT, readers.recv()).await {
            is_sent = reader.receive(image.as_mut(), &progress).await.map_err(|error| chain(&error))?;
            if is_sent && !reader.request.keep_open {
                break;
            }
        }
        if is_sent { Ok(()) } else { Err("its client has disconnected".to_owned()) }
    }
}
