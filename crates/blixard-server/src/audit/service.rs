//! `AuditService` for users, and `AuditPeerService` for other servers.

use blixard_api::v1::audit_peer_service_server::AuditPeerService;
use blixard_api::v1::audit_service_server::AuditService;
use blixard_api::v1::{AuditBatch, AuditedCall, FollowAuditRequest, ListAuditRequest, ListAuditResponse};
use blixard_core::access::state::TenantRole;
use blixard_core::model::PeerStatus;
use blixard_model::{NodeId, TenantName};
use tonic::{Extensions, Request, Response, Status};

use crate::audit::AuditResult;
use crate::audit::query::Query;
use crate::audit::record::Record;
use crate::service::{Reply, ResponseStream, answers, parse_optional};
use crate::{CallingNode, PeerCertificate, Server};

const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: usize = 10_000;

#[derive(Clone)]
pub struct AuditApi {
    pub(crate) server: Server,
}

#[tonic::async_trait]
impl AuditService for AuditApi {
    async fn list(&self, request: Request<ListAuditRequest>) -> Reply<ListAuditResponse> {
        let caller = self.server.caller(&request)?;
        let ListAuditRequest { since_ms, user, tenant, limit } = request.into_inner();
        let tenant = parse_optional::<TenantName>(&tenant)?;
        if let Some(tenant) = &tenant {
            caller.require(tenant, TenantRole::Viewer)?;
        }
        let reader = self.server.state.read(|state| caller.principal().map(|by| by.named(state)));
        let query = Query {
            since_ms,
            user: (!user.is_empty()).then_some(user),
            tenant,
            limit: if limit == 0 { LIMIT_DEFAULT } else { LIMIT_MAX.min(limit as usize) },
            reader: reader.unwrap_or_default(),
            grants: caller.grants().clone(),
        };
        let found = self.server.audit.search(query).await?;
        let calls = self.server.state.read(|state| {
            let name = |node: NodeId| {
                state.nodes.get(&node).map_or_else(|| node.to_string(), |known| known.name.to_string())
            };
            found.calls.into_iter().map(|((_, node, _), record)| view(record, name(node))).collect()
        });
        Ok(Response::new(ListAuditResponse { calls, truncated: found.truncated }))
    }
}

fn view(record: Record, server: String) -> AuditedCall {
    let result = match record.result {
        AuditResult::Begun => "unfinished",
        AuditResult::Ok => "ok",
        AuditResult::Refused => "refused",
        AuditResult::Failed => "failed",
        AuditResult::Cancelled => "cancelled",
    };
    let Record { at, who, action, object, detail, .. } = record;
    AuditedCall { at_ms: at, user: who, action, object, result: result.to_owned(), detail, server }
}

impl AuditApi {
    /// The calling server. Hosts and builders must not read the calls of all tenants.
    fn follower(&self, extensions: &Extensions) -> Result<NodeId, Status> {
        match (extensions.get::<CallingNode>(), extensions.get::<PeerCertificate>()) {
            (Some(&CallingNode(node)), Some(&PeerCertificate(serial)))
                if self.server.is_server(node)
                    && self.server.state.read(|state| state.peer_status(node, serial))
                        == PeerStatus::Member =>
            {
                Ok(node)
            }
            _ => Err(Status::permission_denied("only other servers may copy the audit log")),
        }
    }
}

#[tonic::async_trait]
impl AuditPeerService for AuditApi {
    type FollowStream = ResponseStream<AuditBatch>;

    async fn follow(&self, request: Request<FollowAuditRequest>) -> Reply<Self::FollowStream> {
        let follower = self.follower(request.extensions())?;
        let log = self.server.audit.clone();
        let after = request.into_inner().after;
        Ok(Response::new(answers(1, |to| async move { log.feed(follower, after, to).await })))
    }
}
