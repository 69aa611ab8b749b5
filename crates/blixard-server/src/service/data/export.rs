//! `VolumeService.Export`: waits for the host's copy, and relays it to the caller.

use blixard_api::v1::export_volume_response::Part;
use blixard_api::v1::{self, ExportVolumeRequest, ExportVolumeResponse, OperationStatus, ReadExportRequest};
use blixard_convert::volume_id;
use blixard_core::model::access::TenantRole;
use blixard_core::model::command::OperationRequest;
use blixard_core::model::data::OperationPhase;
use blixard_types::{OperationId, VolumeId};
use tokio::sync::mpsc::Sender;
use tonic::{Request, Status};

use super::{CancelOnDrop, DataApi};
use crate::service::{ResponseStream, answers, parse_optional};
use crate::{Caller, status};

/// Number of extents that wait for a slow caller.
const EXTENTS_QUEUED: usize = 2;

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
    pub(in crate::service) async fn export(
        &self,
        request: Request<ExportVolumeRequest>,
    ) -> Result<ResponseStream<ExportVolumeResponse>, Status> {
        let (request, caller) = self.server.called(request)?;
        let (id, snapshot) = (volume_id(&request.volume)?, parse_optional(&request.snapshot)?);
        caller.describe("volume export", &request.snapshot);
        caller.acts_on(&id);
        caller.require(id.vm.tenant(), TenantRole::Deployer)?;
        let VolumeId { vm, name: volume } = id;
        let begun = self.begin(&caller, &[], &vm, OperationRequest::Export { volume, snapshot }).await?;
        let guard = CancelOnDrop {
            server: self.server.clone(),
            tasks: self.tasks.clone(),
            operation: OperationId(begun.id),
        };
        let api = self.clone();
        Ok(answers(EXTENTS_QUEUED, |parts| async move {
            let guard = guard;
            api.relay(&caller, guard.operation, &parts).await
        }))
    }

    async fn relay(
        &self,
        caller: &Caller,
        id: OperationId,
        parts: &Sender<ExportVolumeResponse>,
    ) -> Result<(), Status> {
        let server = &self.server;
        // A caller that has disconnected drops this future.
        let send = async |part| drop(parts.send(ExportVolumeResponse { part: Some(part) }).await);
        loop {
            let operation =
                server.next_progress(caller, id, |open| open.phase == OperationPhase::Sending).await?;
            check(&operation)?;
            let is_ready = operation.phase() == v1::OperationPhase::Sending;
            send(Part::Operation(operation)).await;
            if is_ready {
                break;
            }
        }
        let node = server
            .state
            .read(|state| state.data.operation(id)?.node)
            .ok_or_else(|| Status::internal("the export has no host"))?;
        let relayed = async {
            let mut image = self
                .hosts
                .data_of(node)
                .await?
                .read(ReadExportRequest { operation: id.0 })
                .await?
                .into_inner();
            while let Some(part) = image.message().await?.and_then(|response| response.part) {
                if let Part::End(_) = part {
                    return Ok(part);
                }
                send(part).await;
            }
            Err(Status::aborted("the image is incomplete"))
        };
        let relayed = relayed.await;
        // The host reports the result a moment later, and the caller may already begin its next operation.
        for _ in 0..if relayed.is_ok() { 20 } else { 2 } {
            let operation = server.next_progress(caller, id, |_| false).await?;
            if relayed.is_err() {
                check(&operation)?;
            }
            if operation.ended_at_ms.is_some() {
                break;
            }
        }
        let host = server.state.read(|state| state.name_of(node));
        let end = relayed.map_err(|error| {
            Status::unavailable(format!("cannot read the image from {host}: {}", status::first_line(&error)))
        })?;
        send(end).await;
        Ok(())
    }
}
