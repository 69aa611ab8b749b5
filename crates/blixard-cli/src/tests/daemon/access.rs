//! The fake daemon's caller, who is an admin of a current cluster.

use blixard_api::v1::access_service_server::AccessService;
use blixard_api::v1::{WhoAmIRequest, WhoAmIResponse};
use blixard_model::StateMachineVersion;
use tonic::{Request, Response, Status};

use super::Services;

#[tonic::async_trait]
impl AccessService for Services {
    async fn who_am_i(&self, _: Request<WhoAmIRequest>) -> Result<Response<WhoAmIResponse>, Status> {
        let machine_version = self.script.machine_version.unwrap_or(StateMachineVersion::V13).0;
        Ok(Response::new(WhoAmIResponse { admin: true, machine_version, ..WhoAmIResponse::default() }))
    }
}
