//! `JoinService`: admits a machine that has a join token, and tells replaced servers of a recovery. This is the only service open to unauthenticated peers.

use blixard_api::hint::with_hint;
use blixard_api::v1::join_service_server::JoinService;
use blixard_api::v1::{
    JoinRequest, JoinResponse, PeerAddress, RecoveriesRequest, RecoveriesResponse, Rejoin,
};
use blixard_convert::{node_address, node_name, roles_from};
use blixard_core::model::command::{AdmitNode, Command, MembershipCommand, Outcome};
use blixard_core::model::rejection::MembershipRejection;
use blixard_core::model::{ClusterState, PeerStatus, Principal, Role};
use blixard_core::time::UnixMillis;
use blixard_model::{CertificateSerial, NodeId, NodeName, Sha256Hash};
use blixard_pki::{SigningRequest, TokenSecret};
use tonic::{Request, Response, Status};

use crate::keyring::issue::{issue, no_key};
use crate::replacement::notices_after;
use crate::service::Reply;
use crate::{Server, status};

#[derive(Clone)]
pub struct JoinApi {
    pub(crate) server: Server,
}

#[tonic::async_trait]
impl JoinService for JoinApi {
    async fn join(&self, request: Request<JoinRequest>) -> Reply<JoinResponse> {
        let request = request.into_inner();
        let secret = request.secret.as_ref().try_into().map(TokenSecret);
        let secret = secret.map_err(|_| Status::invalid_argument("secret: expected 32 bytes"))?;
        let signing = SigningRequest(request.signing_request.to_vec());
        let admit = AdmitNode {
            token: secret.hash(),
            key: Sha256Hash::of(&signing.0),
            name: new_node_name(&request.name)?,
            rejoins: request.rejoin.as_ref().map(|rejoin| NodeId(rejoin.node)),
            roles: roles_from(&request.roles)?,
            address: request.address.as_deref().map(node_address).transpose()?,
        };
        // Check the join token against the current cluster state before proposing anything, so that a caller without a
        // valid token cannot write to the Raft log.
        self.server.linearize().await?;
        let known = self.server.state.read(|state| state.registry.tokens.contains_key(&admit.token));
        if !known {
            return Err(status::refused(MembershipRejection::UnknownToken));
        }
        let authority = self.server.keyring.authority().ok_or_else(no_key)?;
        if let Some(rejoin) = &request.rejoin {
            if self.server.state.read(|state| is_member(state, rejoin)) {
                return Ok(Response::new(JoinResponse { is_member: true, ..JoinResponse::default() }));
            }
            let now = self.server.clock.wall();
            self.server.state.read(|state| check_rejoin(state, &admit, rejoin, now))?;
            if rejoin.dry_run {
                return Ok(Response::new(JoinResponse::default()));
            }
        }
        let recoveries = notices_after(self.server.keyring.files(), 0)?;
        let proposer = self.server.proposer().by(Some(Principal::TokenHolder));
        let name = admit.name.clone();
        let roles = admit.roles.clone();
        let command = Command::Membership(MembershipCommand::AdmitNode(admit));
        let outcome = proposer.submit(command).await?;
        let certificate = issue(&self.server, &outcome, &signing)?;
        let Outcome::Certified { node, revision, .. } = outcome else { return Err(no_key()) };
        tracing::info!(%node, %name, ?roles, "node joined the cluster");
        let (cluster_id, servers) = self.server.state.read(|state| {
            let servers = state.nodes.iter().filter(|(_, node)| node.roles.contains(&Role::Server));
            let address = |(id, node): (&NodeId, &blixard_core::model::Node)| {
                Some(PeerAddress { node: id.0, address: node.address.as_ref()?.to_string() })
            };
            let cluster = state.identity.map_or_default(|identity| identity.cluster.0.to_vec());
            (cluster, servers.filter_map(address).collect())
        });
        Ok(Response::new(JoinResponse {
            node: node.0,
            cluster_id: cluster_id.into(),
            certificate: certificate.into(),
            root: authority.root().der().to_vec().into(),
            servers,
            volumes: self.server.state.read(|state| volumes_on(state, node)),
            admitted_at: revision.0,
            is_member: false,
            recoveries,
        }))
    }

    async fn recoveries(&self, request: Request<RecoveriesRequest>) -> Reply<RecoveriesResponse> {
        let Server { old_servers, state, keyring, .. } = &self.server;
        old_servers.answer(state, keyring.files(), request.get_ref()).map(Response::new)
    }
}

/// Parses the name that a node is about to get.
pub(crate) fn new_node_name(text: &str) -> Result<NodeName, Status> {
    let name = node_name(text)?;
    if name.is_number() {
        let text = format!("invalid node name {name}: a number could be mistaken for a node ID");
        return Err(with_hint(Status::invalid_argument(text), "choose another `node.name` for the machine"));
    }
    Ok(name)
}

/// Whether the machine has already rejoined, or was never cut off.
fn is_member(state: &ClusterState, rejoin: &Rejoin) -> bool {
    state.identity.is_some_and(|identity| identity.cluster.0 == *rejoin.cluster_id)
        && state.peer_status(NodeId(rejoin.node), CertificateSerial(rejoin.serial)) == PeerStatus::Member
}

fn check_rejoin(
    state: &ClusterState,
    admit: &AdmitNode,
    rejoin: &Rejoin,
    now: UnixMillis,
) -> Result<(), Status> {
    if state.identity.is_none_or(|identity| identity.cluster.0 != *rejoin.cluster_id) {
        let refused = Status::failed_precondition("this machine belongs to another cluster");
        return Err(with_hint(
            refused,
            "create the token on the recovered server of the machine's own cluster",
        ));
    }
    state.admission(admit, now).map(drop).map_err(status::refused)
}

fn volumes_on(state: &ClusterState, node: NodeId) -> Vec<String> {
    let all = state.volumes.iter().flat_map(|(vm, volumes)| volumes.iter().map(move |entry| (vm, entry)));
    let stored = all.filter(|(_, (_, volume))| volume.stored_on() == Some(node));
    stored.map(|(vm, (name, _))| format!("{vm}:{name}")).collect()
}
