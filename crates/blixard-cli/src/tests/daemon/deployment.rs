//! The fake daemon's `DeploymentService`. Every method responds with the first record of the script, or its events.

use blixard_api::v1::deployment_service_server::DeploymentService;
use blixard_api::v1::{
    DeployEvent, DeploymentRecord, GetDeploymentRequest, ListDeploymentsRequest, ListDeploymentsResponse,
    RollbackPreview, RollbackRequest,
};
use tonic::{Request, Response, Status};

use super::{Services, Streamed};

#[tonic::async_trait]
impl DeploymentService for Services {
    async fn list(
        &self,
        _: Request<ListDeploymentsRequest>,
    ) -> Result<Response<ListDeploymentsResponse>, Status> {
        Ok(Response::new(ListDeploymentsResponse { deployments: self.script.deployments.clone() }))
    }

    async fn get(&self, _: Request<GetDeploymentRequest>) -> Result<Response<DeploymentRecord>, Status> {
        Ok(Response::new(self.script.deployments[0].clone()))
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
        Ok(self.events())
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

    type RollbackVmStream = Streamed<DeployEvent>;
}
