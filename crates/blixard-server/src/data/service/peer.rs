//! `OperationPeerService`: takes hosts' reports, and sends them the secrets of the repository that they need now.

use blixard_api::v1::operation_peer_service_server::OperationPeerService;
use blixard_api::v1::{OpenRepository, OperationReport, OperationReportResponse, OperationRepositoryRequest};
use blixard_convert::{decode_json, encode_repository, random_id, restore_cause};
use blixard_core::model::command::{Command, DataCommand, DataReport};
use blixard_core::model::rejection::{DataRejection, Rejection};
use blixard_model::{DaemonId, Feature, OperationId};
use tonic::{Request, Response, Status};

use super::{DataApi, refused};
use crate::ProposeFailure;
use crate::service::Reply;

/// Maximum size of a report in bytes, so that a host cannot fill the log.
const REPORT_MAX: usize = 16 << 10;

#[tonic::async_trait]
impl OperationPeerService for DataApi {
    async fn report(&self, request: Request<OperationReport>) -> Reply<OperationReportResponse> {
        // `apply` checks the session, so a stale view of the caller's certificate does no harm.
        let node = self.server.calling_member(request.extensions())?;
        let OperationReport { daemon_id, report, failure_cause } = request.get_ref();
        if report.len() > REPORT_MAX {
            return Err(Status::invalid_argument(format!("a report has at most {REPORT_MAX} bytes")));
        }
        let daemon = DaemonId(random_id("daemon_id", daemon_id)?);
        let mut report: DataReport = decode_json("report", report)?;
        if let Some(failure) = report.failure_mut() {
            let is_stored = self.server.state.read(|state| state.has(Feature::TypedFailures));
            restore_cause(failure, if is_stored { failure_cause.as_deref() } else { None });
        }
        // Only a recovered cluster can lack the record of an image.
        if matches!(report, DataReport::Inventory(_))
            && self.server.state.read(|state| state.incarnation().0 == 1)
        {
            return Ok(Response::new(OperationReportResponse { applied: false }));
        }
        let command = Command::Data(DataCommand::Report { node, daemon, report });
        let applied = match self.server.proposer().submit(command).await {
            Ok(_) => true,
            Err(ProposeFailure::Rejected(Rejection::Data(DataRejection::Outdated))) => false,
            Err(failure) => return Err(failure.into()),
        };
        Ok(Response::new(OperationReportResponse { applied }))
    }

    async fn repository(&self, request: Request<OperationRepositoryRequest>) -> Reply<OpenRepository> {
        self.server.linearize().await?;
        let node = self.server.calling_member(request.extensions())?;
        let id = OperationId(request.get_ref().operation);
        let (tenant, repository) = self.server.state.read(|state| {
            let operation =
                state.data.operation(id).filter(|open| open.end.is_none() && open.node == Some(node));
            let needed = operation.and_then(|open| Some((open.vm.tenant(), open.repository_in_use()?)));
            let (tenant, name) = needed.ok_or_else(|| {
                Status::permission_denied(format!("operation {id} needs no repository on this host"))
            })?;
            Ok::<_, Status>((tenant.clone(), state.usable_repository(tenant, name).map_err(refused)?.clone()))
        })?;
        tracing::info!(operation = %id, %node, "sent a repository's secrets to a host");
        let mut access = self.server.open_repository(&tenant, repository).await?;
        access.vm_secrets = super::backup_secrets::for_operation(&self.server, id).await?;
        Ok(Response::new(encode_repository(access)?))
    }
}
