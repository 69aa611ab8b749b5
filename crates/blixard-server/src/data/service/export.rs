//! `VolumeService.Export`: waits for the host's copy, and relays it to the caller.

use blixard_api::hint::with_hint;
use blixard_api::restart::is_disconnection;
use blixard_api::v1::export_volume_response::{End, Part};
use blixard_api::v1::{self, ExportVolumeRequest, ExportVolumeResponse, OperationStatus, ReadExportRequest};
use blixard_convert::volume_id;
use blixard_core::access::state::TenantRole;
use blixard_core::data::state::{OperationKind, OperationPhase};
use blixard_core::model::command::OperationRequest;
use blixard_model::{NodeId, OperationId, VmId, VolumeId};
use tokio::sync::mpsc::Sender;
use tonic::{Code, Request, Status};

use super::{CancelOnDrop, DataApi, PROGRESS_INTERVAL_MS, next_progress};
use crate::service::{ResponseStream, answers, parse_optional};
use crate::{Caller, status};

/// Number of extents that wait for a slow caller.
const EXTENTS_QUEUED: usize = 2;
/// The volume's host gets two minutes to restart its daemon.
const HOST_RETRIES: u64 = 120_000 / PROGRESS_INTERVAL_MS;

type Parts = Sender<ExportVolumeResponse>;

/// Ignores a failure, because a caller that has disconnected drops the future that sends.
async fn send(parts: &Parts, part: Part) {
    drop(parts.send(ExportVolumeResponse { part: Some(part) }).await);
}

fn check(operation: &v1::Operation) -> Result<(), Status> {
    match operation.status() {
        OperationStatus::Failed => {
            Err(Status::failed_precondition(format!("the export has failed: {}", operation.reason)))
        }
        OperationStatus::Cancelled => {
            Err(Status::failed_precondition(format!("the export was cancelled: {}", operation.reason)))
        }
        _ => Ok(()),
    }
}

impl DataApi {
    pub(super) async fn export_volume(
        &self,
        request: Request<ExportVolumeRequest>,
    ) -> Result<ResponseStream<ExportVolumeResponse>, Status> {
        let (request, caller) = self.server.called(request)?;
        let id = volume_id(&request.volume)?;
        let snapshot = parse_optional(&request.snapshot)?;
        caller.describe("volume export", &request.snapshot);
        caller.audit_object(&id);
        caller.require(id.vm.tenant(), TenantRole::Deployer)?;
        let VolumeId { vm, name: volume } = id;
        let operation = if request.operation == 0 {
            let export = OperationRequest::Export { volume, snapshot };
            OperationId(self.begin(&caller, &[], &vm, export).await?.id)
        } else {
            self.open_export(&vm, OperationId(request.operation)).await?
        };
        let guard = CancelOnDrop {
            server: self.server.clone(),
            tasks: self.tasks.clone(),
            operation: Some(operation),
        };
        let read = ReadExportRequest {
            operation: operation.0,
            offset: request.offset,
            keep_open: request.keep_open,
        };
        let api = self.clone();
        Ok(answers(EXTENTS_QUEUED, |parts| async move {
            let mut guard = guard;
            let end = api.relay(&caller, read, &parts).await?;
            if end.is_kept_open {
                guard.operation = None;
            }
            send(&parts, Part::End(end)).await;
            Ok(())
        }))
    }

    async fn open_export(&self, vm: &VmId, id: OperationId) -> Result<OperationId, Status> {
        self.server.linearize().await?;
        let is_open = self.server.state.read(|state| {
            state.data.operation(id).is_some_and(|found| {
                found.vm == *vm
                    && found.kind == OperationKind::Export
                    && found.reader.is_none()
                    && found.end.is_none()
            })
        });
        if !is_open {
            let text = format!("operation {id} is no open export of VM {vm}");
            return Err(with_hint(Status::failed_precondition(text), "export the volume again"));
        }
        Ok(id)
    }

    /// Sends every part except the end.
    async fn relay(
        &self,
        caller: &Caller,
        mut read: ReadExportRequest,
        parts: &Parts,
    ) -> Result<End, Status> {
        let server = &self.server;
        let id = OperationId(read.operation);
        loop {
            let operation =
                next_progress(server, caller, id, |open| open.phase == OperationPhase::Sending).await?;
            check(&operation)?;
            let is_ready = operation.phase() == v1::OperationPhase::Sending;
            send(parts, Part::Operation(operation)).await;
            if is_ready {
                break;
            }
        }
        let node = server.state.read(|state| state.data.operation(id)?.node);
        let node = node.ok_or_else(|| Status::internal("the export has no host"))?;
        let mut retries = 0..HOST_RETRIES;
        let relayed = loop {
            match self.relay_image(node, &mut read, parts).await {
                Err(error)
                    if (is_disconnection(&error) || error.code() == Code::Unavailable)
                        && retries.next().is_some() =>
                {
                    check(&next_progress(server, caller, id, |_| false).await?)?;
                }
                relayed => break relayed,
            }
        };
        // The host reports the result a moment later, and the caller may already begin its next operation.
        let waits = match &relayed {
            Ok(End { is_kept_open: true }) => 0,
            Ok(_) => 20,
            Err(_) => 2,
        };
        for _ in 0..waits {
            let operation = next_progress(server, caller, id, |_| false).await?;
            if relayed.is_err() {
                check(&operation)?;
            }
            if operation.ended_at_ms.is_some() {
                break;
            }
        }
        let host = server.state.read(|state| state.name_of(node));
        relayed.map_err(|error| {
            Status::unavailable(format!("cannot read the image from {host}: {}", status::first_line(&error)))
        })
    }

    /// Advances `read` past each extent that it has sent.
    async fn relay_image(
        &self,
        node: NodeId,
        read: &mut ReadExportRequest,
        parts: &Parts,
    ) -> Result<End, Status> {
        let mut image = self.hosts.data_of(node).await?.read(*read).await?.into_inner();
        while let Some(part) = image.message().await?.and_then(|response| response.part) {
            match &part {
                Part::End(end) => return Ok(*end),
                Part::Extent(extent) => read.offset = extent.offset.saturating_add(extent.data.len() as u64),
                Part::Header(_) | Part::Operation(_) => {}
            }
            send(parts, part).await;
        }
        Err(Status::aborted("the image is incomplete"))
    }
}
