//! `ClusterService`: the cluster and its nodes.

pub(crate) mod change;
mod eligibility;
pub(crate) mod join;
pub(crate) mod peer;
mod rotation;
mod status;
mod tokens;
mod watch;

use std::sync::Arc;

use blixard_api::v1::cluster_service_server::ClusterService;
use blixard_api::v1::{
    CreateTokenRequest, CreateTokenResponse, DeclareLostRequest, DeclareLostResponse, FailoverStatus,
    InitRequest, InitResponse, ListNodesRequest, ListNodesResponse, ListTokensRequest, ListTokensResponse,
    MemberRole as ShownRole, Node, NodeState, RemoveNodeRequest, RemoveNodeResponse, RenameNodeRequest,
    RenameNodeResponse, RevokeTokenRequest, RevokeTokenResponse, RotateCaRequest, RotateCaResponse,
    SetAdmissionRequest, SetAdmissionResponse, SetFailoverRequest, StatusRequest, StatusResponse,
    WatchRequest, WatchResponse,
};
use blixard_convert::{host_loads, node_view_with};
use blixard_core::ports::consensus::RaftStatus;
use blixard_core::ports::members::{Member, MemberRole};
use blixard_model::{NodeId, NodeName};
use tonic::{Request, Response};

use crate::audit::admission_action;
use crate::fencing::service::failover;
use crate::service::{Reply, ResponseStream, answers};
use crate::{Caller, Server};
pub(crate) use change::find;
pub(crate) use rotation::require_root_or_admin;
pub(crate) use watch::visible as visible_event;

/// Responses buffered for a slow client that watches cluster events. A watcher that falls behind the retained events
/// gets an error. It never blocks anything else.
const EVENTS_QUEUED: usize = 64;

#[derive(Clone)]
pub struct ClusterApi {
    pub(crate) server: Server,
}

fn shown_role(members: &Arc<[Member]>, node: NodeId) -> Option<ShownRole> {
    let member = members.iter().find(|member| member.node == node)?;
    Some(match member.role {
        MemberRole::Learner => ShownRole::Learner,
        MemberRole::Voter => ShownRole::Voter,
    })
}

/// Adds a node's Raft role to its view, and hides other tenants' names.
pub(crate) fn listed_node(mut view: Node, raft_status: &RaftStatus, caller: &Caller) -> Node {
    let id = NodeId(view.id);
    view.member = shown_role(&raft_status.members, id).map(Into::into);
    // A node normally becomes ready when its host agent connects. A server without the `host` role has no
    // agent, so it counts as ready once it is a Raft member.
    if view.member.is_some() && view.state() == NodeState::Joining {
        view.state = NodeState::Ready.into();
    }
    if let Some(terms) = view.facts.as_mut().and_then(|facts| facts.terms.as_mut()) {
        for tenant in &mut terms.tenants {
            if tenant.parse().is_ok_and(|tenant| !caller.has_role_in(&tenant)) {
                "(another tenant)".clone_into(tenant);
            }
        }
    }
    view.leads = raft_status.leader == Some(id);
    view
}

/// Names a node as the object of a call's audit entry, unless the name is invalid.
fn audit_node(caller: &Caller, node: &str) {
    if let Ok(name) = node.parse::<NodeName>() {
        caller.audit_object(name);
    }
}

#[tonic::async_trait]
impl ClusterService for ClusterApi {
    /// Returns the cluster's status. Operators use it to diagnose outages, so it works without a quorum and then marks
    /// the response as stale.
    async fn status(&self, request: Request<StatusRequest>) -> Reply<StatusResponse> {
        let (request, caller) = self.server.called(request)?;
        // A digest is expensive, and covers the data of all tenants.
        let digest = request.digest && caller.grants().admin;
        let mut response = self.status_of(StatusRequest { digest, ..request }).await;
        if !caller.grants().admin {
            (response.vms, response.vms_healthy) =
                self.server.state.read(|state| status::count_vms(state, &caller));
        }
        Ok(Response::new(response))
    }

    async fn list_nodes(&self, request: Request<ListNodesRequest>) -> Reply<ListNodesResponse> {
        let (ListNodesRequest { stale }, caller) = self.server.called(request)?;
        self.server.linearize_unless(stale).await?;
        let raft_status = self.server.log.raft_status();
        let mut response = self.server.state.read(|state| {
            let loads = host_loads(state);
            let nodes = state.nodes.iter().map(|(&id, node)| {
                let load = loads.get(&id).copied().unwrap_or_default();
                listed_node(node_view_with(state, id, node, load), &raft_status, &caller)
            });
            ListNodesResponse {
                nodes: nodes.collect(),
                revision: state.applied.revision().0,
                incarnation: state.incarnation().0,
                now_ms: Some(self.server.clock.wall().0),
            }
        });
        self.add_last_seen(&mut response.nodes, stale).await;
        Ok(Response::new(response))
    }

    async fn init(&self, _: Request<InitRequest>) -> Reply<InitResponse> {
        self.init_cluster().await.map(Response::new)
    }

    async fn create_token(&self, request: Request<CreateTokenRequest>) -> Reply<CreateTokenResponse> {
        let (request, caller) = self.server.called(request)?;
        self.make_token(request, caller.principal()).await.map(Response::new)
    }

    async fn list_tokens(&self, _: Request<ListTokensRequest>) -> Reply<ListTokensResponse> {
        self.tokens().await.map(Response::new)
    }

    async fn revoke_token(&self, request: Request<RevokeTokenRequest>) -> Reply<RevokeTokenResponse> {
        let (request, caller) = self.server.called(request)?;
        self.revoke(request, caller.principal()).await.map(Response::new)
    }

    async fn rotate_ca(&self, request: Request<RotateCaRequest>) -> Reply<RotateCaResponse> {
        require_root_or_admin(request.extensions(), "the certificate authority", "rotate-ca")?;
        let (request, caller) = self.server.called(request)?;
        caller.audit_unless(request.status_only);
        self.rotate(request, caller.principal()).await.map(Response::new)
    }

    async fn remove_node(&self, request: Request<RemoveNodeRequest>) -> Reply<RemoveNodeResponse> {
        let (request, caller) = self.server.called(request)?;
        audit_node(&caller, &request.node);
        self.request_removal(request, caller.principal()).await.map(Response::new)
    }

    async fn rename_node(&self, request: Request<RenameNodeRequest>) -> Reply<RenameNodeResponse> {
        let (request, caller) = self.server.called(request)?;
        audit_node(&caller, &request.node);
        caller.describe("node rename", &request.name);
        self.rename(request, caller.principal()).await.map(Response::new)
    }

    async fn set_admission(&self, request: Request<SetAdmissionRequest>) -> Reply<SetAdmissionResponse> {
        let (request, caller) = self.server.called(request)?;
        caller.describe(admission_action(&request), "");
        audit_node(&caller, &request.node);
        self.admit(request, caller.principal()).await.map(Response::new)
    }

    async fn declare_lost(&self, request: Request<DeclareLostRequest>) -> Reply<DeclareLostResponse> {
        let (request, caller) = self.server.called(request)?;
        caller.audit_unless(request.dry_run);
        audit_node(&caller, &request.node);
        self.request_declare_lost(request, caller.principal()).await.map(Response::new)
    }

    async fn set_failover(&self, request: Request<SetFailoverRequest>) -> Reply<FailoverStatus> {
        let (request, caller) = self.server.called(request)?;
        caller.describe("cluster failover", if request.paused { "pause" } else { "resume" });
        failover::set(&self.server, request, caller.principal()).await.map(Response::new)
    }

    type WatchStream = ResponseStream<WatchResponse>;

    async fn watch(&self, request: Request<WatchRequest>) -> Reply<Self::WatchStream> {
        let server = self.server.clone();
        let (request, caller) = self.server.called(request)?;
        Ok(Response::new(answers(EVENTS_QUEUED, |outgoing| watch::run(server, caller, request, outgoing))))
    }
}
