//! `PeerService`: requests from other nodes over mutual TLS.

use blixard_api::v1::peer_service_server::PeerService;
use blixard_api::v1::propose_response::{Applied, OutcomeUnknown, Result as Proposed};
use blixard_api::v1::read_index_response::{NoQuorum, Result as Read};
use blixard_api::v1::{
    AnnounceRequest, AnnounceResponse, AuthorityRequest, AuthorityResponse, DirectoryRequest,
    DirectoryResponse, LeaderRequest, LeaderResponse, NotLeader, ProposeRequest, ProposeResponse,
    ReadIndexRequest, ReadIndexResponse, RenewRequest, RenewResponse, ReplicationRequest,
    ReplicationResponse, RotationRequest, RotationResponse,
};
use blixard_convert::{decode_envelope, directory_to, node_address, node_name};
use blixard_core::cluster::directory::Directory;
use blixard_core::model::Principal;
use blixard_core::ports::consensus::{LinearizeError, ProposeError};
use blixard_model::NodeId;
use blixard_pki::{PeerIdentity, SigningRequest};
use tonic::{Request, Response, Status};

use crate::bootstrap::{Introduction, introduce};
use crate::keyring::issue::certify;
use crate::keyring::reissue::{answer_rotation, issuer_of};
use crate::principal::{CallingNode, PeerCertificate};
use crate::service::Reply;
use crate::{Server, proposer, status};

#[derive(Clone)]
pub struct PeerApi {
    pub(crate) server: Server,
}

fn caller<T>(request: &Request<T>) -> Result<NodeId, Status> {
    let caller = request.extensions().get::<CallingNode>().map(|CallingNode(node)| *node);
    caller.ok_or_else(|| Status::unauthenticated("this service requires a node certificate"))
}

/// The caller's verified certificate.
fn identity<T>(request: &Request<T>) -> Result<PeerIdentity, Status> {
    let identity = request.extensions().get().copied();
    identity.ok_or_else(|| Status::unauthenticated("this service requires a node certificate"))
}

impl PeerApi {
    fn calling_server<T>(&self, request: &Request<T>) -> Result<NodeId, Status> {
        let caller = caller(request)?;
        if self.server.is_server(caller) {
            Ok(caller)
        } else {
            Err(Status::permission_denied("only servers may call this service"))
        }
    }
}

#[tonic::async_trait]
impl PeerService for PeerApi {
    async fn propose(&self, request: Request<ProposeRequest>) -> Reply<ProposeResponse> {
        self.calling_server(&request)?;
        let mut envelope = decode_envelope(&request.into_inner().command)?;
        // Use the leader's clock, so that timestamps do not depend on which server forwarded the command.
        envelope.at = self.server.clock.wall();
        let log = &self.server.log;
        let admitted = self.server.state.read(|state| state.admit(&envelope.command));
        admitted.map_err(|error| status::upgrade(&error))?;
        let entry = proposer::encode(&envelope, self.server.state.encoding())
            .map_err(|failure| Status::invalid_argument(failure.to_string()))?;
        let result = match log.propose(entry).await {
            // Return the log position of the proposed command itself. The last applied index that the Raft log reports
            // may still be older.
            Ok(applied) => Proposed::Applied(Applied {
                outcome: applied.outcome.into(),
                index: applied.position.index,
                term: applied.position.term,
            }),
            Err(ProposeError::NotLeader { leader }) => {
                Proposed::NotLeader(NotLeader { leader: leader.map(|leader| leader.0) })
            }
            Err(
                ProposeError::OutcomeUnknown
                | ProposeError::NoQuorum
                | ProposeError::Behind
                | ProposeError::Stopped { .. },
            ) => Proposed::OutcomeUnknown(OutcomeUnknown {}),
            Err(error @ (ProposeError::TooLarge { .. } | ProposeError::Refused { .. })) => {
                return Err(Status::invalid_argument(error.to_string()));
            }
        };
        Ok(Response::new(ProposeResponse { result: Some(result) }))
    }

    async fn read_index(&self, request: Request<ReadIndexRequest>) -> Reply<ReadIndexResponse> {
        self.calling_server(&request)?;
        let result = match self.server.log.linearize().await {
            Ok(position) => Read::Index(position.index),
            Err(LinearizeError::NotLeader { leader }) => {
                Read::NotLeader(NotLeader { leader: leader.map(|leader| leader.0) })
            }
            Err(LinearizeError::NoQuorum | LinearizeError::Behind | LinearizeError::Stopped { .. }) => {
                Read::NoQuorum(NoQuorum {})
            }
        };
        Ok(Response::new(ReadIndexResponse { result: Some(result) }))
    }

    async fn renew(&self, request: Request<RenewRequest>) -> Reply<RenewResponse> {
        let node = caller(&request)?;
        let shown = request.extensions().get().map(|&PeerCertificate(serial)| serial);
        let signing = SigningRequest(request.into_inner().signing_request.to_vec());
        let certificate = certify(&self.server, node, shown, &signing).await?;
        tracing::info!(%node, "renewed a node's certificate");
        Ok(Response::new(RenewResponse { certificate: certificate.into() }))
    }

    async fn authority(&self, request: Request<AuthorityRequest>) -> Reply<AuthorityResponse> {
        self.server.linearize().await?;
        let node = self.calling_server(&request)?;
        let authority = issuer_of(&self.server, identity(&request)?)?;
        tracing::info!(%node, "sent the CA key to a server");
        Ok(Response::new(AuthorityResponse { key: authority.key_pem() }))
    }

    async fn leader(&self, _: Request<LeaderRequest>) -> Reply<LeaderResponse> {
        let raft_status = self.server.log.raft_status();
        let leader = raft_status.leader.map(|leader| leader.0);
        let key = self.server.keyring.identity().map_or_default(|identity| identity.key.0.to_vec());
        Ok(Response::new(LeaderResponse { term: raft_status.term, leader, key: key.into() }))
    }

    async fn replication(&self, request: Request<ReplicationRequest>) -> Reply<ReplicationResponse> {
        self.calling_server(&request)?;
        Ok(Response::new(crate::monitor::leader_report(&self.server)))
    }

    async fn directory(&self, request: Request<DirectoryRequest>) -> Reply<DirectoryResponse> {
        // A stale list of the cluster's nodes would let a removed node connect.
        let current = self.server.consensus.linearize_by_lease().await;
        current.map_err(|error| status::linearize(&error))?;
        let (directory, digest) = directory_to(&self.server.state.read(Directory::of));
        let directory = (request.into_inner().known != digest.0.as_slice()).then_some(directory);
        let rotating = self.server.state.read(|state| state.registry.rotation.is_some());
        Ok(Response::new(DirectoryResponse { directory, digest: digest.0.to_vec().into(), rotating }))
    }

    async fn rotation(&self, request: Request<RotationRequest>) -> Reply<RotationResponse> {
        let caller = identity(&request)?;
        answer_rotation(&self.server, caller, request.get_ref()).await.map(Response::new)
    }

    async fn announce(&self, request: Request<AnnounceRequest>) -> Reply<AnnounceResponse> {
        let node = caller(&request)?;
        let AnnounceRequest { name, address } = request.into_inner();
        let name = node_name(&name)?;
        let address = address.as_deref().map(node_address).transpose()?;
        self.server.linearize().await?;
        // A node's roles come from its join token, and it cannot change them.
        let roles = self.server.state.read(|state| state.nodes.get(&node).map(|node| node.roles.clone()));
        let roles = roles.ok_or_else(|| Status::not_found(format!("node {node} not found")))?;
        let proposer = self.server.proposer().by(Some(Principal::Node { node }));
        let wanted = Introduction { node, name, roles, address };
        if let Some(refusal) = introduce(&self.server, &proposer, &wanted).await? {
            return Err(status::rejection(&refusal));
        }
        Ok(Response::new(AnnounceResponse {}))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fencing::leader::tests::bench::Bench;

    #[tokio::test(start_paused = true)]
    async fn certificate_is_not_recorded_without_ca_key() {
        let bench = Bench::elected(None);
        let signing = SigningRequest(Vec::new());
        let refused = certify(&bench.server, NodeId(2), None, &signing).await.unwrap_err();
        assert_eq!(refused.code(), tonic::Code::Unavailable);
        assert_eq!(bench.elsewhere.commands(), [], "another server may issue it");
    }
}
