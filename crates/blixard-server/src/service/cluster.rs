//! `ClusterService`: the cluster and its nodes.

mod change;
mod eligibility;
mod last_seen;
mod rotation;
mod status;
mod tokens;
mod watch;

use std::sync::Arc;

use blixard_core::ports::members::{Member, MemberRole};
use blixard_proto::node_view;
use blixard_proto::v1::cluster_service_server::ClusterService;
use blixard_proto::v1::{CreateTokenRequest, CreateTokenResponse, InitRequest, InitResponse};
use blixard_proto::v1::{DeclareLostRequest, DeclareLostResponse, SetAdmissionRequest, SetAdmissionResponse};
use blixard_proto::v1::{FailoverStatus, NodeState, SetFailoverRequest};
use blixard_proto::v1::{ListNodesRequest, ListNodesResponse, RemoveNodeRequest, RemoveNodeResponse};
use blixard_proto::v1::{ListTokensRequest, ListTokensResponse, RevokeTokenRequest, RevokeTokenResponse};
use blixard_proto::v1::{
    MemberRole as ShownRole, StatusRequest, StatusResponse, WatchRequest, WatchResponse,
};
use blixard_proto::v1::{RotateCaRequest, RotateCaResponse};
use blixard_types::NodeId;
use tonic::{Request, Response, Status};

pub(super) use change::find;

use super::{ResponseStream, answers};
use crate::Server;

/// Responses buffered for a slow client that watches cluster events. A watcher that falls behind the retained events
/// gets an error. It never blocks anything else.
const EVENTS_QUEUED: usize = 64;

#[derive(Clone)]
pub struct ClusterApi {
    pub(super) server: Server,
}

fn shown_role(members: &Arc<[Member]>, node: NodeId) -> Option<ShownRole> {
    let member = members.iter().find(|member| member.node == node)?;
    Some(match member.role {
        MemberRole::Learner => ShownRole::Learner,
        MemberRole::Voter => ShownRole::Voter,
    })
}

#[tonic::async_trait]
impl ClusterService for ClusterApi {
    /// Returns the cluster's status. Operators use it to diagnose outages, so it works without a quorum and then marks
    /// the response as stale.
    async fn status(&self, request: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        Ok(Response::new(self.status_of(request.into_inner()).await))
    }

    async fn list_nodes(
        &self,
        request: Request<ListNodesRequest>,
    ) -> Result<Response<ListNodesResponse>, Status> {
        let stale = request.into_inner().stale;
        if !stale {
            self.server.linearize().await?;
        }
        let raft_status = self.server.log.raft_status();
        let mut response = self.server.replica.read(|state| {
            let nodes = state.nodes.iter().map(|(&id, node)| {
                let mut view = node_view(state, id, node);
                view.member = shown_role(&raft_status.members, id).map(Into::into);
                // A node normally becomes ready when its host agent connects. A server without the `host` role has no
                // agent, so it counts as ready once it is a Raft member.
                if view.member.is_some() && view.state() == NodeState::Joining {
                    view.state = NodeState::Ready.into();
                }
                view.leads = raft_status.leader == Some(id);
                view
            });
            ListNodesResponse {
                nodes: nodes.collect(),
                revision: state.applied.revision().0,
                incarnation: state.incarnation().0,
            }
        });
        self.add_last_seen(&mut response.nodes, stale).await;
        Ok(Response::new(response))
    }

    async fn init(&self, _: Request<InitRequest>) -> Result<Response<InitResponse>, Status> {
        self.init_cluster().await.map(Response::new)
    }

    async fn create_token(
        &self,
        request: Request<CreateTokenRequest>,
    ) -> Result<Response<CreateTokenResponse>, Status> {
        let (request, by) = self.server.asked(request)?;
        self.make_token(request, by).await.map(Response::new)
    }

    async fn list_tokens(
        &self,
        _: Request<ListTokensRequest>,
    ) -> Result<Response<ListTokensResponse>, Status> {
        self.tokens().await.map(Response::new)
    }

    async fn revoke_token(
        &self,
        request: Request<RevokeTokenRequest>,
    ) -> Result<Response<RevokeTokenResponse>, Status> {
        let (request, by) = self.server.asked(request)?;
        self.revoke(request, by).await.map(Response::new)
    }

    async fn rotate_ca(
        &self,
        request: Request<RotateCaRequest>,
    ) -> Result<Response<RotateCaResponse>, Status> {
        rotation::require_local_root(request.extensions())?;
        let (request, by) = self.server.asked(request)?;
        self.rotate(request, by).await.map(Response::new)
    }

    async fn remove_node(
        &self,
        request: Request<RemoveNodeRequest>,
    ) -> Result<Response<RemoveNodeResponse>, Status> {
        let (request, by) = self.server.asked(request)?;
        self.request_removal(request, by).await.map(Response::new)
    }

    async fn set_admission(
        &self,
        request: Request<SetAdmissionRequest>,
    ) -> Result<Response<SetAdmissionResponse>, Status> {
        let (request, by) = self.server.asked(request)?;
        self.admit(request, by).await.map(Response::new)
    }

    async fn declare_lost(
        &self,
        request: Request<DeclareLostRequest>,
    ) -> Result<Response<DeclareLostResponse>, Status> {
        let (request, by) = self.server.asked(request)?;
        self.request_declare_lost(request, by).await.map(Response::new)
    }

    async fn set_failover(
        &self,
        request: Request<SetFailoverRequest>,
    ) -> Result<Response<FailoverStatus>, Status> {
        let (request, by) = self.server.asked(request)?;
        super::failover::set(&self.server, request, by).await.map(Response::new)
    }

    type WatchStream = ResponseStream<WatchResponse>;

    async fn watch(&self, request: Request<WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let (server, request) = (self.server.clone(), request.into_inner());
        Ok(Response::new(answers(EVENTS_QUEUED, |outgoing| watch::run(server, request, outgoing))))
    }
}
