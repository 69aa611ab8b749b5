//! The scripted daemon's services for the cluster and its nodes.

use super::*;

#[tonic::async_trait]
impl ClusterService for Services {
    async fn rename_node(
        &self,
        request: Request<v1::RenameNodeRequest>,
    ) -> Result<Response<v1::RenameNodeResponse>, Status> {
        Ok(Response::new(v1::RenameNodeResponse { node_id: 1, name: request.into_inner().name }))
    }

    async fn rotate_ca(
        &self,
        _: Request<v1::RotateCaRequest>,
    ) -> Result<Response<v1::RotateCaResponse>, Status> {
        Err(Status::unimplemented("rotate_ca"))
    }

    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        Ok(Response::new(self.script.status.clone()))
    }

    async fn list_nodes(&self, _: Request<ListNodesRequest>) -> Result<Response<ListNodesResponse>, Status> {
        let mut response = self.script.nodes.clone();
        for node in response.nodes.iter_mut().filter(|_| !self.script.frames.is_empty()) {
            node.vms = self.vms().iter().filter(|vm| vm.node == node.name).count() as u64;
        }
        Ok(Response::new(response))
    }

    async fn init(&self, _: Request<InitRequest>) -> Result<Response<InitResponse>, Status> {
        let authority = vec![0xab; 32].into();
        Ok(Response::new(InitResponse { authority, address: "a:7440".to_owned() }))
    }

    async fn create_token(
        &self,
        request: Request<CreateTokenRequest>,
    ) -> Result<Response<CreateTokenResponse>, Status> {
        let CreateTokenRequest { request_id, roles, ttl_ms, node } = request.into_inner();
        self.record(format!("token {roles:?} for {ttl_ms} ms, id of {} bytes", request_id.len()));
        Ok(Response::new(CreateTokenResponse {
            node,
            token: "blixard1.x".to_owned(),
            roles,
            expires_at_ms: 1000,
            id: "0123456789ab".to_owned(),
        }))
    }

    async fn list_tokens(
        &self,
        _: Request<v1::ListTokensRequest>,
    ) -> Result<Response<v1::ListTokensResponse>, Status> {
        Ok(Response::new(v1::ListTokensResponse { tokens: self.script.tokens.clone() }))
    }

    async fn revoke_token(
        &self,
        request: Request<v1::RevokeTokenRequest>,
    ) -> Result<Response<v1::RevokeTokenResponse>, Status> {
        let token = self.script.tokens.iter().find(|token| token.id == request.get_ref().token);
        let token = token.cloned().ok_or_else(|| Status::not_found("token not found"))?;
        Ok(Response::new(v1::RevokeTokenResponse { token: Some(token) }))
    }

    async fn remove_node(
        &self,
        request: Request<RemoveNodeRequest>,
    ) -> Result<Response<RemoveNodeResponse>, Status> {
        let request = request.into_inner();
        self.record(format!("remove {} wait {} ms", request.node, request.wait_ms));
        Ok(Response::new(self.script.removed.clone()))
    }

    async fn set_admission(
        &self,
        request: Request<SetAdmissionRequest>,
    ) -> Result<Response<SetAdmissionResponse>, Status> {
        let SetAdmissionRequest { node, max_parallel, deadline_in_ms, wait_ms, .. } = request.get_ref();
        let admission = request.get_ref().admission();
        let how = format!("{max_parallel} at a time, until {deadline_in_ms:?} ms, wait {wait_ms} ms");
        self.record(format!("{node} {admission:?}, {how}"));
        let first = self.script.admitted_first.lock().pop_front();
        Ok(Response::new(first.unwrap_or_else(|| self.script.admitted.clone())))
    }

    async fn set_failover(
        &self,
        request: Request<blixard_api::v1::SetFailoverRequest>,
    ) -> Result<Response<blixard_api::v1::FailoverStatus>, Status> {
        let paused = request.into_inner().paused;
        let [unconfirmed, disarmed] =
            [paused, !paused].map(|set| Vec::from_iter(set.then(|| "n3".to_owned())));
        let status = blixard_api::v1::FailoverStatus::default();
        Ok(Response::new(blixard_api::v1::FailoverStatus {
            paused,
            paused_by_operator: paused,
            unconfirmed,
            disarmed,
            ..status
        }))
    }

    async fn declare_lost(
        &self,
        request: Request<DeclareLostRequest>,
    ) -> Result<Response<DeclareLostResponse>, Status> {
        let DeclareLostRequest { node, force, dry_run, .. } = request.into_inner();
        let (how, real) = (if force { " by force" } else { "" }, if dry_run { "would be " } else { "" });
        self.record(format!("{real}lost {node}{how}"));
        let warnings = if force { vec!["its daemon\nanswers".to_owned()] } else { Vec::new() };
        Ok(Response::new(DeclareLostResponse { node, vms: 2, warnings }))
    }

    type WatchStream = Streamed<WatchResponse>;

    async fn watch(&self, request: Request<WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let WatchRequest { after_revision, known_only, incarnation, .. } = request.into_inner();
        self.record(format!("watch after {after_revision:?} of {incarnation} known only {known_only}"));
        Ok(Response::new(stream::iter(self.script.watched.clone()).map(Ok).boxed()))
    }
}

#[tonic::async_trait]
impl LocalService for Services {
    async fn join_cluster(
        &self,
        request: Request<v1::JoinClusterRequest>,
    ) -> Result<Response<v1::JoinClusterResponse>, Status> {
        self.record(format!("join {:?}", request.get_ref().token));
        Ok(Response::new(v1::JoinClusterResponse {
            cluster_id: "c1".to_owned(),
            node: 2,
            node_name: "b".to_owned(),
        }))
    }
}
