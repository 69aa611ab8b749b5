//! The scripted daemon's services for the cluster, its nodes, its users and its deployments.

use blixard_api::v1;
use blixard_api::v1::access_service_server::AccessService;
use blixard_api::v1::cluster_service_server::ClusterService;
use blixard_api::v1::deployment_service_server::DeploymentService;
use blixard_model::StateMachineVersion;
use futures_util::{StreamExt as _, stream};
use tonic::{Request, Response};

use super::{Reply, Services, Streamed};

#[tonic::async_trait]
impl ClusterService for Services {
    async fn status(&self, _: Request<v1::StatusRequest>) -> Reply<v1::StatusResponse> {
        Ok(Response::new(self.script.status.clone()))
    }

    async fn list_nodes(&self, _: Request<v1::ListNodesRequest>) -> Reply<v1::ListNodesResponse> {
        let mut response = self.script.nodes.clone();
        if !self.script.frames.is_empty() {
            for node in &mut response.nodes {
                node.vms = self.vms().iter().filter(|vm| vm.node == node.name).count() as u64;
            }
        }
        Ok(Response::new(response))
    }

    async fn list_tokens(&self, _: Request<v1::ListTokensRequest>) -> Reply<v1::ListTokensResponse> {
        Ok(Response::new(v1::ListTokensResponse { tokens: self.script.tokens.clone() }))
    }

    async fn remove_node(&self, _: Request<v1::RemoveNodeRequest>) -> Reply<v1::RemoveNodeResponse> {
        Ok(Response::new(self.script.removed.clone()))
    }

    async fn set_admission(
        &self,
        request: Request<v1::SetAdmissionRequest>,
    ) -> Reply<v1::SetAdmissionResponse> {
        let v1::SetAdmissionRequest { node, max_parallel, deadline_in_ms, wait_ms, .. } = request.get_ref();
        let admission = request.get_ref().admission();
        let how = format!("{max_parallel} at a time, until {deadline_in_ms:?} ms, wait {wait_ms} ms");
        self.record(format!("{node} {admission:?}, {how}"));
        let first = self.script.admitted_first.lock().pop_front();
        Ok(Response::new(first.unwrap_or_else(|| self.script.admitted.clone())))
    }

    async fn set_failover(&self, request: Request<v1::SetFailoverRequest>) -> Reply<v1::FailoverStatus> {
        let paused = request.into_inner().paused;
        let [unconfirmed, disarmed] =
            [paused, !paused].map(|set| Vec::from_iter(set.then(|| "n3".to_owned())));
        let status = v1::FailoverStatus { paused, unconfirmed, disarmed, ..Default::default() };
        Ok(Response::new(v1::FailoverStatus { paused_by_operator: paused, ..status }))
    }

    async fn declare_lost(&self, request: Request<v1::DeclareLostRequest>) -> Reply<v1::DeclareLostResponse> {
        let node = request.into_inner().node;
        let warnings = vec!["its daemon\nanswers".to_owned()];
        Ok(Response::new(v1::DeclareLostResponse { node, vms: 2, warnings }))
    }

    type WatchStream = Streamed<v1::WatchResponse>;

    async fn watch(&self, request: Request<v1::WatchRequest>) -> Reply<Self::WatchStream> {
        let v1::WatchRequest { after_revision, known_only, incarnation, .. } = request.into_inner();
        self.record(format!("watch after {after_revision:?} of {incarnation} known only {known_only}"));
        Ok(Response::new(stream::iter(self.script.watched.clone()).map(Ok).boxed()))
    }
}

/// The caller is an admin.
#[tonic::async_trait]
impl AccessService for Services {
    async fn who_am_i(&self, _: Request<v1::WhoAmIRequest>) -> Reply<v1::WhoAmIResponse> {
        let machine_version = self.script.machine_version.unwrap_or(StateMachineVersion::V13).0;
        Ok(Response::new(v1::WhoAmIResponse {
            admin: true,
            machine_version,
            ..v1::WhoAmIResponse::default()
        }))
    }
}

/// Every method responds with the first record of the script, or its events.
#[tonic::async_trait]
impl DeploymentService for Services {
    async fn list(&self, _: Request<v1::ListDeploymentsRequest>) -> Reply<v1::ListDeploymentsResponse> {
        Ok(Response::new(v1::ListDeploymentsResponse { deployments: self.script.deployments.clone() }))
    }

    async fn get(&self, _: Request<v1::GetDeploymentRequest>) -> Reply<v1::DeploymentRecord> {
        Ok(Response::new(self.script.deployments[0].clone()))
    }

    type RollbackStream = Streamed<v1::DeployEvent>;

    async fn rollback(&self, request: Request<v1::RollbackRequest>) -> Reply<Self::RollbackStream> {
        let v1::RollbackRequest { request_id, to, of, shown } = request.into_inner();
        self.record(format!("rollback to {to:?}, id of {} bytes", request_id.len()));
        if let Some(shown) = shown {
            self.record(format!("of {of:?}, shown {} to {}", shown.from, shown.newest));
        }
        Ok(self.events())
    }

    async fn preview_rollback(&self, _: Request<v1::RollbackRequest>) -> Reply<v1::RollbackPreview> {
        Ok(Response::new(self.script.preview.clone().unwrap_or_default()))
    }

    type FollowStream = Streamed<v1::DeployEvent>;

    type ScaleStream = Streamed<v1::DeployEvent>;

    type RollbackVmStream = Streamed<v1::DeployEvent>;
}
