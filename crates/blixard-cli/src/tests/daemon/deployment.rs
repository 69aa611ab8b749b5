//! The fake daemon's `DeploymentService`. Every method responds with the first record of the script, or its events.

use blixard_api::v1::deployment_service_server::DeploymentService;
use blixard_api::v1::{
    ControlDeploymentRequest, DeployEvent, DeploymentRecord, GetDeploymentRequest, ListDeploymentsRequest,
    ListDeploymentsResponse, RollbackPreview, RollbackRequest, RollbackVmRequest,
};
use futures_util::{StreamExt as _, stream};
use tonic::{Request, Response, Status};

use super::{Services, Streamed};

type Record = Result<Response<DeploymentRecord>, Status>;

impl Services {
    fn controlled(&self, verb: &str, request: &ControlDeploymentRequest) -> Response<DeploymentRecord> {
        self.record(format!("{verb} {}, id of {} bytes", request.number, request.request_id.len()));
        Response::new(self.script.deployments[0].clone())
    }

    fn rolled_back(&self) -> Response<Streamed<DeployEvent>> {
        let events = stream::iter(self.script.events.clone());
        Response::new(if self.script.hang { events.chain(stream::pending()).boxed() } else { events.boxed() })
    }
}

#[tonic::async_trait]
impl DeploymentService for Services {
    async fn list(
        &self,
        _: Request<ListDeploymentsRequest>,
    ) -> Result<Response<ListDeploymentsResponse>, Status> {
        Ok(Response::new(ListDeploymentsResponse { deployments: self.script.deployments.clone() }))
    }

    async fn get(&self, request: Request<GetDeploymentRequest>) -> Record {
        self.record(format!("show {}", request.get_ref().number));
        Ok(Response::new(self.script.deployments[0].clone()))
    }

    async fn promote(&self, request: Request<ControlDeploymentRequest>) -> Record {
        Ok(self.controlled("promote", request.get_ref()))
    }

    async fn pause(&self, request: Request<ControlDeploymentRequest>) -> Record {
        Ok(self.controlled("pause", request.get_ref()))
    }

    async fn resume(&self, request: Request<ControlDeploymentRequest>) -> Record {
        Ok(self.controlled("resume", request.get_ref()))
    }

    async fn abort(&self, request: Request<ControlDeploymentRequest>) -> Record {
        Ok(self.controlled("abort", request.get_ref()))
    }

    type RollbackStream = Streamed<DeployEvent>;

    async fn rollback(
        &self,
        request: Request<RollbackRequest>,
    ) -> Result<Response<Self::RollbackStream>, Status> {
        let RollbackRequest { request_id, to, of, shown } = request.into_inner();
        self.record(format!("rollback to {to:?}, id of {} bytes", request_id.len()));
        if let Some(shown) = shown {
            self.record(format!("of {of:?}, shown {} to {}", shown.from, shown.newest));
        }
        Ok(self.rolled_back())
    }

    async fn preview_rollback(
        &self,
        _: Request<RollbackRequest>,
    ) -> Result<Response<RollbackPreview>, Status> {
        Ok(Response::new(self.script.preview.clone().unwrap_or_default()))
    }

    type FollowStream = Streamed<DeployEvent>;

    async fn follow(&self, _: Request<GetDeploymentRequest>) -> Result<Response<Self::FollowStream>, Status> {
        Err(Status::unimplemented(""))
    }

    type ScaleStream = Streamed<DeployEvent>;

    async fn scale(
        &self,
        _: Request<blixard_api::v1::ScaleRequest>,
    ) -> Result<Response<Self::ScaleStream>, Status> {
        Err(Status::unimplemented(""))
    }

    type RollbackVmStream = Streamed<DeployEvent>;

    async fn rollback_vm(
        &self,
        request: Request<RollbackVmRequest>,
    ) -> Result<Response<Self::RollbackVmStream>, Status> {
        let RollbackVmRequest { request_id, vm, generation } = request.into_inner();
        self.record(format!("rollback {vm} to {generation:?}, id of {} bytes", request_id.len()));
        Ok(self.rolled_back())
    }
}
