//! The scripted daemon's services for the cluster and its nodes.

use super::*;

#[tonic::async_trait]
impl ClusterService for Services {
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

    async fn list_tokens(
        &self,
        _: Request<v1::ListTokensRequest>,
    ) -> Result<Response<v1::ListTokensResponse>, Status> {
        Ok(Response::new(v1::ListTokensResponse { tokens: self.script.tokens.clone() }))
    }

    async fn remove_node(
        &self,
        _: Request<RemoveNodeRequest>,
    ) -> Result<Response<RemoveNodeResponse>, Status> {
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
        request: Request<v1::SetFailoverRequest>,
    ) -> Result<Response<v1::FailoverStatus>, Status> {
        let paused = request.into_inner().paused;
        let [unconfirmed, disarmed] =
            [paused, !paused].map(|set| Vec::from_iter(set.then(|| "n3".to_owned())));
        let status = v1::FailoverStatus::default();
        Ok(Response::new(v1::FailoverStatus {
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
        let node = request.into_inner().node;
        let warnings = vec!["its daemon\nanswers".to_owned()];
        Ok(Response::new(DeclareLostResponse { node, vms: 2, warnings }))
    }

    type WatchStream = Streamed<WatchResponse>;

    async fn watch(&self, request: Request<WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let WatchRequest { after_revision, known_only, incarnation, .. } = request.into_inner();
        self.record(format!("watch after {after_revision:?} of {incarnation} known only {known_only}"));
        Ok(Response::new(stream::iter(self.script.watched.clone()).map(Ok).boxed()))
    }
}
