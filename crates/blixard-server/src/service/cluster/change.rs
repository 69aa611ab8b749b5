//! Changes of who belongs to the cluster, as people ask for them.

use std::time::Duration;

use blixard_core::cluster::membership::obstacle;
use blixard_core::state_machine::apply::MembershipRejection;
use blixard_core::state_machine::command::{Command, MembershipCommand};
use blixard_core::state_machine::principal::Principal;
use blixard_core::state_machine::state::{ClusterState, Departure, Node, Role, Roles};
use blixard_pki::{JoinToken, TokenSecret};
use blixard_proto::hint::with_hint;
use blixard_proto::v1::cluster_service_client::ClusterServiceClient;
use blixard_proto::v1::{CreateTokenRequest, CreateTokenResponse, InitResponse};
use blixard_proto::v1::{RemoveNodeRequest, RemoveNodeResponse};
use blixard_proto::{random_id, roles, roles_to};
use blixard_types::{NodeAddress, NodeId, RequestId};
use tonic::{Code, Response, Status};

use super::ClusterApi;
use super::status::in_time;
use crate::leader::members::group;
use crate::{keyring, status};

/// What TLS tells a node whose certificate counts no more (RFC 8446, section 6.2).
const REVOKED: &str = "CertificateRevoked";

/// Pause before those that stay are asked again.
const ASK_AGAIN: Duration = Duration::from_millis(500);

impl ClusterApi {
    pub(super) async fn init_cluster(&self) -> Result<InitResponse, Status> {
        let Some(address) = self.server.address.clone() else {
            let status = Status::failed_precondition("this node does not listen for others");
            let hint = "set `cluster.listen` in /etc/blixard/blixardd.toml and restart blixardd; vms go on";
            return Err(with_hint(status, hint));
        };
        let fingerprint = keyring::found(&self.server, &address).await?;
        Ok(InitResponse { authority: fingerprint.0.to_vec().into(), address: address.to_string() })
    }

    pub(super) async fn make_token(
        &self,
        request: CreateTokenRequest,
        by: Option<Principal>,
    ) -> Result<CreateTokenResponse, Status> {
        let id = RequestId(random_id("request_id", &request.request_id)?);
        let wanted = roles(&request.roles)?;
        let every: Roles = [Role::Server, Role::Host, Role::Builder].into();
        let allowed = if wanted.is_empty() { every } else { wanted };
        let no_authority = || status::rejection(&MembershipRejection::NoAuthority.into());
        self.server.linearize().await?;
        self.may_let_in(&allowed, by)?;
        let (authority, addresses) =
            self.server.replica.read(|state| (state.registry.authority, addresses(state, self.server.node)));
        let fingerprint = authority.ok_or_else(no_authority)?;
        let halves = [self.server.entropy.id(), self.server.entropy.id()].concat();
        let secret = halves.try_into().map(TokenSecret);
        let secret = secret.map_err(|_| Status::internal("two ids are not 32 bytes"))?;
        let (token, ttl_ms) = (secret.hash(), request.ttl_ms);
        let create = MembershipCommand::CreateToken { token, roles: allowed.clone(), ttl_ms };
        self.server.ask_for((id, by), Command::Membership(create)).await?;
        // The same request id with another secret has made nothing: what is shown must be known.
        let expires = self.server.replica.read(|state| Some(state.registry.tokens.get(&token)?.expires));
        let expires =
            expires.ok_or_else(|| Status::already_exists("the request id belongs to another call"))?;
        Ok(CreateTokenResponse {
            token: JoinToken { secret, fingerprint, addresses }.to_string(),
            roles: roles_to(&allowed),
            expires_at_ms: expires.0,
        })
    }

    /// A server holds the authority's key, which a host that is none does not: it lets no servers in.
    fn may_let_in(&self, roles: &Roles, by: Option<Principal>) -> Result<(), Status> {
        let Some(node) = by.and_then(Principal::node).filter(|_| roles.contains(&Role::Server)) else {
            return Ok(());
        };
        if self.server.is_server(node) {
            return Ok(());
        }
        let refused = Status::permission_denied("a token that lets servers in is made on a server");
        Err(with_hint(refused, "say it there, or make one for hosts with `--role host`"))
    }

    pub(super) async fn take_out(
        &self,
        request: RemoveNodeRequest,
        by: Option<Principal>,
    ) -> Result<RemoveNodeResponse, Status> {
        let id = RequestId(random_id("request_id", &request.request_id)?);
        self.server.linearize().await?;
        let node = self.server.replica.read(|state| find(state, &request.node))?;
        let remove = Command::Membership(MembershipCommand::RemoveNode { node });
        self.server.ask_for((id, by), remove).await?;
        self.wait_for_removal(request, node).await
    }

    /// Waits until a node that is to go is gone, or the time is over.
    async fn wait_for_removal(
        &self,
        request: RemoveNodeRequest,
        node: NodeId,
    ) -> Result<RemoveNodeResponse, Status> {
        if node != self.server.node {
            let gone = |state: &ClusterState| !state.nodes.contains_key(&node);
            self.server.wait(request.wait_ms, gone).await?;
        } else if let Some(answer) = self.told_by_who_stays(&request).await {
            return Ok(answer);
        }
        Ok(self.departure(request, node).await)
    }

    /// A server that goes hears of nothing once it is out of the group, not even that it is gone. One that stays waits for
    /// that in its place: the same call again changes nothing again. None if none of them answers in time.
    async fn told_by_who_stays(&self, request: &RemoveNodeRequest) -> Option<RemoveNodeResponse> {
        let staying = self.server.replica.read(|state| staying(state, self.server.node));
        let begun = self.server.clock.boot();
        let left = || request.wait_ms.saturating_sub(self.server.clock.boot().since(begun));
        while left() > 0 {
            for &server in &staying {
                let asked = self.ask_at(server, RemoveNodeRequest { wait_ms: left(), ..request.clone() });
                match asked.await {
                    Ok(answer) => return Some(answer.into_inner()),
                    Err(status) if status.code() == Code::NotFound || refuses_for_good(&status) => {
                        return Some(gone());
                    }
                    Err(status) => {
                        let reason = status::first_line(&status);
                        tracing::debug!(%server, reason, "it does not tell whether this server is removed");
                    }
                }
            }
            tokio::time::sleep(ASK_AGAIN).await;
        }
        None
    }

    /// Whether a node that is to go is gone. What it waits for only the leader can tell.
    async fn departure(&self, request: RemoveNodeRequest, node: NodeId) -> RemoveNodeResponse {
        let waits = |waiting_on: String| RemoveNodeResponse { gone: false, waiting_on };
        if self.server.replica.read(|state| !state.nodes.contains_key(&node)) {
            return gone();
        }
        if let Some(group) = group(&self.server, 0) {
            let obstacle = self.server.replica.read(|state| obstacle(state, &group, node));
            return waits(obstacle.unwrap_or_default().to_owned());
        }
        // The same call again changes nothing again.
        match self.ask_leader(RemoveNodeRequest { wait_ms: 0, ..request }).await {
            Ok(answer) => answer,
            Err(status) if status.code() == Code::NotFound => gone(),
            Err(status) if node == self.server.node && refuses_for_good(&status) => gone(),
            Err(status) => {
                let reason = status::first_line(&status);
                waits(format!("the leader knows what for, and cannot be asked: {reason}"))
            }
        }
    }

    async fn ask_leader(&self, request: RemoveNodeRequest) -> Result<RemoveNodeResponse, Status> {
        let leader = self.server.log.raft_status().leader;
        let leader = leader.ok_or_else(|| Status::unavailable("no server leads at the moment"))?;
        in_time(self.ask_at(leader, request)).await
    }

    async fn ask_at(
        &self,
        server: NodeId,
        request: RemoveNodeRequest,
    ) -> Result<Response<RemoveNodeResponse>, Status> {
        let channel = self.server.peers.channel(server).await?;
        ClusterServiceClient::new(channel).remove_node(request).await
    }
}

fn gone() -> RemoveNodeResponse {
    RemoveNodeResponse { gone: true, waiting_on: String::new() }
}

/// Whether another server takes this one's certificate no more, as they do once it is gone.
fn refuses_for_good(status: &Status) -> bool {
    status::first_line(status).contains(REVOKED)
}

/// The other servers that are not to go as well.
fn staying(state: &ClusterState, here: NodeId) -> Vec<NodeId> {
    let stays = |(id, node): &(&NodeId, &Node)| {
        **id != here && node.roles.contains(&Role::Server) && node.departure == Departure::Stays
    };
    state.nodes.iter().filter(stays).map(|(&id, _)| id).collect()
}

pub(in crate::service) fn find(state: &ClusterState, wanted: &str) -> Result<NodeId, Status> {
    let named = state.nodes.iter().find(|(_, node)| node.name.as_str() == wanted).map(|(&id, _)| id);
    let numbered = state.nodes.keys().copied().find(|id| id.to_string() == wanted);
    match (named, numbered) {
        (Some(named), Some(numbered)) if named != numbered => {
            let text = format!("{wanted} is the name of node {named} and the number of another");
            let hint = "say the name of the one with that number; `node.name` in the other's blixardd.toml gives it another";
            Err(with_hint(Status::failed_precondition(text), hint))
        }
        (Some(node), _) | (None, Some(node)) => Ok(node),
        (None, None) => {
            let status = Status::not_found(format!("there is no node {wanted}"));
            Err(with_hint(status, "`blixard node list` shows the nodes there are"))
        }
    }
}

/// Where servers are reached, this one first.
fn addresses(state: &ClusterState, here: NodeId) -> Vec<NodeAddress> {
    let servers = state.nodes.iter().filter(|(_, node)| node.roles.contains(&Role::Server));
    let mut addresses: Vec<_> =
        servers.filter_map(|(&id, node)| Some((id != here, node.address.clone()?))).collect();
    addresses.sort();
    addresses.into_iter().map(|(_, address)| address).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use blixard_core::state_machine::state::Fence;
    use blixard_proto::v1::cluster_service_server::ClusterServiceServer;
    use futures_util::future::BoxFuture;
    use tokio::net::TcpListener;
    use tokio::task::JoinSet;
    use tokio_stream::wrappers::TcpListenerStream;
    use tonic::transport::{Channel, Endpoint};

    use super::*;
    use crate::leader::leases::tests::bench::{Bench, HERE, HOST};
    use crate::{PeerChannels, Server};

    /// What comes of every attempt to reach another server.
    struct Way(Result<Channel, Status>);

    impl PeerChannels for Way {
        fn channel(&self, _: NodeId) -> BoxFuture<'_, Result<Channel, Status>> {
            Box::pin(std::future::ready(self.0.clone()))
        }
    }

    fn api(bench: &Bench, way: Result<Channel, Status>) -> ClusterApi {
        ClusterApi { server: Server { peers: Arc::new(Way(way)), ..bench.server.clone() } }
    }

    #[tokio::test]
    async fn a_server_that_is_removed_hears_from_one_that_stays_that_it_is_gone() {
        let (goes, stays) = (Bench::elected(None), Bench::elected(None));
        let (node, name) = (NodeId(7), "n7".parse().unwrap());
        goes.log.append(Command::RegisterNode { node, name, roles: [Role::Server].into() });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let service = ClusterServiceServer::new(ClusterApi { server: stays.server.clone() });
        let serve = tonic::transport::Server::builder().add_service(service);
        let mut serving = JoinSet::new();
        serving.spawn(serve.serve_with_incoming(TcpListenerStream::new(listener)));
        let api = api(&goes, Ok(Endpoint::from_shared(address).unwrap().connect_lazy()));
        // The one that stays knows no such node any more, once it has made sure that it knows everything.
        let request =
            RemoveNodeRequest { request_id: vec![7_u8; 16].into(), node: "gone".to_owned(), wait_ms: 10_000 };
        let majority = async {
            while stays.elsewhere.rounds_begun() == 0 {
                tokio::task::yield_now().await;
            }
            stays.elsewhere.end_round(Ok(())).await;
            std::future::pending::<()>().await;
        };
        tokio::select! {
            answer = api.wait_for_removal(request, HERE) => assert!(answer.unwrap().gone),
            () = majority => {}
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_is_refused_for_good_is_gone_and_knows_nothing_of_others() {
        let bench = Bench::elected(None);
        bench.log.led_by(Some(7), 2).await;
        let api = api(&bench, Err(Status::unavailable("received fatal alert: CertificateRevoked")));
        assert!(api.departure(RemoveNodeRequest::default(), HERE).await.gone);
        assert!(!api.departure(RemoveNodeRequest::default(), NodeId(HOST)).await.gone);
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_does_not_lead_does_not_guess_what_a_removal_waits_for() {
        let bench = Bench::elected(None);
        bench.log.led_by(Some(7), 2).await;
        let api = ClusterApi { server: bench.server.clone() };
        let ask = |node| api.departure(RemoveNodeRequest::default(), NodeId(node));
        assert!(ask(99).await.gone);
        let there = ask(HOST).await;
        assert!(!there.gone);
        assert_eq!(there.waiting_on, "the leader knows what for, and cannot be asked: nobody");
    }

    #[test]
    fn a_node_is_meant_by_its_name_or_its_number_and_by_neither_if_they_are_of_two() {
        let mut state = ClusterState::default();
        for (id, name) in [(1, "3"), (2, "2"), (3, "beta"), (4, "7")] {
            let node = Node::new(name.parse().unwrap(), [Role::Host].into(), Fence::Open);
            state.nodes.insert(NodeId(id), node);
        }
        for (wanted, id) in [("beta", 3), ("1", 1), ("2", 2), ("7", 4), ("4", 4)] {
            assert_eq!(find(&state, wanted).unwrap(), NodeId(id), "{wanted}");
        }
        assert_eq!(find(&state, "3").unwrap_err().code(), tonic::Code::FailedPrecondition);
        for unknown in ["8", "03", "gamma"] {
            assert_eq!(find(&state, unknown).unwrap_err().code(), tonic::Code::NotFound, "{unknown}");
        }
    }
}
