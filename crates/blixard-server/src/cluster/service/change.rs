//! Operator requests that change cluster membership.

use std::time::Duration;

use blixard_api::hint::with_hint;
use blixard_api::reason::is_revoked;
use blixard_api::v1::cluster_service_client::ClusterServiceClient;
use blixard_api::v1::peer_service_client::PeerServiceClient;
use blixard_api::v1::{
    CreateTokenRequest, CreateTokenResponse, InitResponse, LeaderRequest, RemoveNodeRequest,
    RemoveNodeResponse, RenameNodeRequest, RenameNodeResponse,
};
use blixard_convert::{roles_from, roles_to};
use blixard_core::cluster::membership::obstacle;
use blixard_core::data::state::LastBackup;
use blixard_core::model::command::{Command, MembershipCommand};
use blixard_core::model::rejection::MembershipRejection;
use blixard_core::model::{ClusterState, Departure, Node, Presence, Principal, Role, Roles};
use blixard_core::time::UnixMillis;
use blixard_core::vm::state::pending::restore_hint;
use blixard_model::{NodeAddress, NodeId, Sha256Hash};
use blixard_pki::{JoinToken, KeyPin};
use futures_util::future::join_all;
use tonic::{Code, Response, Status};

use super::ClusterApi;
use super::join::new_node_name;
use super::status::in_time;
use crate::cluster::leader::group;
use crate::{keyring, status};

/// A rotation of the keys takes seconds, unless a node is down.
const ROTATION_WAIT_MS: u64 = 20_000;
/// Delay before querying the remaining servers again while a node is being removed.
const REMOVAL_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Timeout for asking another server for its key. A server that does not respond is left out of the join token.
const PIN_TIMEOUT: Duration = Duration::from_millis(500);

impl ClusterApi {
    pub(super) async fn init_cluster(&self) -> Result<InitResponse, Status> {
        let Some(address) = self.server.address.clone() else {
            let status = Status::failed_precondition("this node does not listen for other nodes");
            let hint = "set `cluster.listen` in /etc/blixard/blixardd.toml and restart blixardd (running VMs are \
                 not affected)";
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
        let id = self.server.request_id(&request.request_id)?;
        let wanted = roles_from(&request.roles)?;
        let every: Roles = [Role::Server, Role::Host, Role::Builder].into();
        let allowed = if wanted.is_empty() { every } else { wanted };
        let no_authority = || status::refused(MembershipRejection::NoAuthority);
        self.server.linearize().await?;
        self.authorize_token(&allowed, by)?;
        let name = (!request.node.is_empty()).then(|| new_node_name(&request.node)).transpose()?;
        let (authority, addresses) =
            self.server.state.read(|state| (state.registry.authority, addresses(state, self.server.node)));
        let fingerprint = authority.ok_or_else(no_authority)?;
        let secret = self.server.token_secret()?;
        let token = secret.hash();
        let ttl_ms = request.ttl_ms;
        let create = MembershipCommand::CreateToken { token, roles: allowed.clone(), ttl_ms, name };
        self.server.ask_for(id, by, Command::Membership(create)).await?;
        // If the request ID was used before, the command was ignored and the new secret was not stored. Return a join
        // token only if it is in the cluster state.
        let expires = self.server.state.read(|state| Some(state.registry.tokens.get(&token)?.expires));
        let expires = expires
            .ok_or_else(|| Status::already_exists("the request ID was already used by another call"))?;
        // Collect the server keys for the join token only after the token is stored. Removing any of these servers then
        // happens after the token's creation, and revokes it.
        let pins = self.server_pins().await;
        Ok(CreateTokenResponse {
            token: JoinToken { secret, fingerprint, addresses, pins }.to_string(),
            roles: roles_to(&allowed),
            expires_at_ms: expires.0,
            id: crate::gate::token_id(token),
            node: request.node,
        })
    }

    pub(super) async fn rename(
        &self,
        request: RenameNodeRequest,
        by: Option<Principal>,
    ) -> Result<RenameNodeResponse, Status> {
        let id = self.server.request_id(&request.request_id)?;
        let name = new_node_name(&request.name)?;
        self.server.linearize().await?;
        let (node, roles) = self.server.state.read(|state| {
            let node = find(state, &request.node)?;
            Ok::<_, Status>((node, state.nodes.get(&node).map_or_default(|node| node.roles.clone())))
        })?;
        self.server.ask_for(id, by, Command::RegisterNode { node, name, roles }).await?;
        Ok(RenameNodeResponse { node_id: node.0, name: request.name })
    }

    /// The fingerprints of the server keys to put in a join token: this server's, and those of the other servers that
    /// respond and are not being removed.
    async fn server_pins(&self) -> Vec<KeyPin> {
        let ask = |server| async move {
            let mut client = PeerServiceClient::new(self.server.peers.channel(server).await.ok()?);
            let limit = self.server.peers.timeout(PIN_TIMEOUT);
            let response = tokio::time::timeout(limit, client.leader(LeaderRequest {})).await.ok()?.ok()?;
            response.into_inner().key.as_ref().try_into().ok().map(Sha256Hash)
        };
        let others = self.server.state.read(|state| staying(state, self.server.node));
        let others = join_all(others.into_iter().map(ask)).await;
        let local_key = self.server.keyring.identity().map(|identity| identity.key);
        local_key.into_iter().chain(others.into_iter().flatten()).map(KeyPin::of).collect()
    }

    /// Only a server may create a join token for the `server` role, because servers receive the CA key.
    fn authorize_token(&self, roles: &Roles, by: Option<Principal>) -> Result<(), Status> {
        if !roles.contains(&Role::Server)
            || by.and_then(Principal::node).is_none_or(|node| self.server.is_server(node))
        {
            return Ok(());
        }
        let refused =
            Status::permission_denied("a join token for the `server` role can only be created on a server");
        Err(with_hint(refused, "run the command on a server, or create a token for hosts with `--role host`"))
    }

    pub(super) async fn request_removal(
        &self,
        request: RemoveNodeRequest,
        by: Option<Principal>,
    ) -> Result<RemoveNodeResponse, Status> {
        let id = self.server.request_id(&request.request_id)?;
        self.server.linearize().await?;
        let node = self.server.state.read(|state| find(state, &request.node))?;
        let was_server = self.server.is_server(node);
        let remove = Command::Membership(MembershipCommand::RemoveNode { node });
        self.server.ask_for(id, by, remove).await.map_err(|refusal| {
            match self.server.state.read(|state| lost_disk_hint(state, node, self.server.clock.wall())) {
                Some(hint) if refusal.code() == tonic::Code::FailedPrecondition => with_hint(refusal, &hint),
                _ => refusal,
            }
        })?;
        let wait_ms = request.wait_ms.min(ROTATION_WAIT_MS);
        let mut removal = self.wait_for_removal(request, node).await?;
        if was_server && removal.gone && node != self.server.node {
            // The rotation revokes join tokens, so the caller should create its next one afterwards.
            self.server.wait(wait_ms, |state| !state.registry.cluster_key_exposed).await?;
            let is_exposed = |ClusterState { registry, .. }: &ClusterState| {
                registry.authority_exposed || registry.cluster_key_exposed || registry.api_key_exposed
            };
            removal.keys_rotated = !self.server.state.read(is_exposed);
        }
        Ok(RemoveNodeResponse { was_server, ..removal })
    }

    /// Waits until the node is removed or the timeout expires.
    async fn wait_for_removal(
        &self,
        request: RemoveNodeRequest,
        node: NodeId,
    ) -> Result<RemoveNodeResponse, Status> {
        if node != self.server.node {
            let gone = |state: &ClusterState| !state.nodes.contains_key(&node);
            self.server.wait(request.wait_ms, gone).await?;
        } else if let Some(answer) = self.confirm_with_remaining_server(&request).await {
            return Ok(answer);
        }
        Ok(self.departure(request, node).await)
    }

    /// Asks a remaining server to wait for this server's removal, which is safe because the call is idempotent. A
    /// server that has left the Raft group receives no entries, so it cannot see its own removal. Returns `None` if no
    /// server responds in time.
    async fn confirm_with_remaining_server(&self, request: &RemoveNodeRequest) -> Option<RemoveNodeResponse> {
        let staying = self.server.state.read(|state| staying(state, self.server.node));
        let begun = self.server.clock.boot();
        let left = || request.wait_ms.saturating_sub(self.server.clock.boot().since(begun));
        while left() > 0 {
            for &server in &staying {
                let call = self.ask_at(server, RemoveNodeRequest { wait_ms: left(), ..request.clone() });
                match call.await {
                    Ok(answer) => return Some(answer.into_inner()),
                    Err(status) if status.code() == Code::NotFound || is_revoked(&status) => {
                        return Some(gone());
                    }
                    Err(status) => {
                        let reason = status::first_line(&status);
                        tracing::debug!(%server, reason, "cannot query whether this server was removed");
                    }
                }
            }
            tokio::time::sleep(REMOVAL_RETRY_DELAY).await;
        }
        None
    }

    /// Reports whether the node is removed. Only the leader can also report why a removal is still pending.
    async fn departure(&self, request: RemoveNodeRequest, node: NodeId) -> RemoveNodeResponse {
        let waits = |waiting_on: String| RemoveNodeResponse { waiting_on, ..RemoveNodeResponse::default() };
        if self.server.state.read(|state| !state.nodes.contains_key(&node)) {
            return gone();
        }
        if let Some(group) = group(&self.server, 0) {
            let obstacle = self.server.state.read(|state| obstacle(state, &group, node));
            return waits(obstacle.unwrap_or_default().to_owned());
        }
        // Repeating the removal request on the leader is safe, because it is idempotent.
        match self.ask_leader(RemoveNodeRequest { wait_ms: 0, ..request }).await {
            Ok(answer) => answer,
            Err(status) if status.code() == Code::NotFound => gone(),
            Err(status) if node == self.server.node && is_revoked(&status) => gone(),
            Err(status) => {
                let reason = status::first_line(&status);
                waits(format!("cannot ask the leader for the reason: {reason}"))
            }
        }
    }

    async fn ask_leader(&self, request: RemoveNodeRequest) -> Result<RemoveNodeResponse, Status> {
        let leader = self.server.log.raft_status().leader;
        let leader = leader.ok_or_else(|| Status::unavailable("there is no leader"))?;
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
    RemoveNodeResponse { gone: true, ..RemoveNodeResponse::default() }
}

/// The other servers that are not being removed.
fn staying(state: &ClusterState, here: NodeId) -> Vec<NodeId> {
    let stays = |(id, node): &(&NodeId, &Node)| {
        **id != here && node.roles.contains(&Role::Server) && node.departure == Departure::NotRequested
    };
    state.nodes.iter().filter(stays).map(|(&id, _)| id).collect()
}

pub(crate) fn find(state: &ClusterState, wanted: &str) -> Result<NodeId, Status> {
    let named = state.nodes.iter().find(|(_, node)| node.name.as_str() == wanted).map(|(&id, _)| id);
    let numbered = state.nodes.keys().copied().find(|id| id.to_string() == wanted);
    match (named, numbered) {
        (Some(named), Some(numbered)) if named != numbered => {
            let text =
                format!("{wanted} is ambiguous: it is the name of node {named} and the ID of another node");
            let hint = "refer to the other node by its name, or change `node.name` in blixardd.toml of the node \
                 with the numeric name";
            Err(with_hint(Status::failed_precondition(text), hint))
        }
        (Some(node), _) | (None, Some(node)) => Ok(node),
        (None, None) => {
            let status = Status::not_found(format!("node {wanted} not found"));
            Err(with_hint(status, "run `blixard node list` to see the nodes"))
        }
    }
}

/// The servers' addresses, with this server's first.
fn addresses(state: &ClusterState, here: NodeId) -> Vec<NodeAddress> {
    let servers = state.nodes.iter().filter(|(_, node)| node.roles.contains(&Role::Server));
    let mut addresses: Vec<_> =
        servers.filter_map(|(&id, node)| Some((id != here, node.address.clone()?))).collect();
    addresses.sort();
    addresses.into_iter().map(|(_, address)| address).collect()
}

/// The steps that get the VMs with volumes off a lost host.
fn lost_disk_hint(state: &ClusterState, node: NodeId, now: UnixMillis) -> Option<String> {
    let name = &state.nodes.get(&node).filter(|host| host.presence != Presence::Present)?.name;
    let vms = state.volumes.iter();
    let vms = vms.filter(|(_, volumes)| volumes.values().any(|volume| volume.stored_on() == Some(node)));
    let backups: Vec<_> = vms.map(|(id, _)| (id, state.last_backup(id, now))).collect();
    // Backups that only this host has are lost with its disk.
    let elsewhere = backups.iter().filter(|(_, backup)| !matches!(backup, LastBackup::OnlyOn(_)));
    let restores: Vec<String> = elsewhere.take(3).map(|(id, backup)| restore_hint(id, backup)).collect();
    let restore = if restores.is_empty() {
        "note that it has the only backups".to_owned()
    } else {
        restores.join(", and ")
    };
    let confirm = if state.vms.on(node).is_empty() {
        String::new()
    } else {
        format!("run `blixard node lost {name} --confirm`, then ")
    };
    (!backups.is_empty()).then(|| {
        format!(
            "if its disk is lost, {confirm}{restore}. Without a backup, `blixard volume forget` gives a VM an empty volume. \
             After a recovery, `blixardd rejoin` keeps the node with its volumes"
        )
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use blixard_api::v1::cluster_service_server::ClusterServiceServer;
    use blixard_core::model::Fence;
    use tonic::service::Routes;
    use tonic::transport::Channel;

    use super::*;
    use crate::Server;
    use crate::fencing::leader::tests::bench::{Bench, HERE, HOST};
    use crate::tests::{FixedChannel, register, serve};

    fn api(bench: &Bench, result: Result<Channel, Status>) -> ClusterApi {
        ClusterApi { server: Server { peers: Arc::new(FixedChannel(result)), ..bench.server.clone() } }
    }

    #[tokio::test]
    async fn removed_server_gets_confirmation_from_remaining_server() {
        let leaving = Bench::elected(None);
        let stays = Bench::elected(None);
        leaving.log.append(register(7, Role::Server));
        let service = ClusterServiceServer::new(ClusterApi { server: stays.server.clone() });
        let (channel, _serving) = serve(Routes::new(service)).await;
        let api = api(&leaving, Ok(channel));
        // After a linearizable read, the remaining server no longer knows the node.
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
    async fn revoked_certificate_confirms_only_own_removal() {
        let bench = Bench::elected(None);
        bench.log.led_by(Some(7), 2).await;
        let api = api(&bench, Err(Status::unavailable("received fatal alert: CertificateRevoked")));
        assert!(api.departure(RemoveNodeRequest::default(), HERE).await.gone);
        assert!(!api.departure(RemoveNodeRequest::default(), NodeId(HOST)).await.gone);
    }

    #[tokio::test(start_paused = true)]
    async fn follower_does_not_guess_why_removal_waits() {
        let bench = Bench::elected(None);
        bench.log.led_by(Some(7), 2).await;
        let api = ClusterApi { server: bench.server.clone() };
        let ask = |node| api.departure(RemoveNodeRequest::default(), NodeId(node));
        assert!(ask(99).await.gone);
        let there = ask(HOST).await;
        assert!(!there.gone);
        assert_eq!(there.waiting_on, "cannot ask the leader for the reason: unreachable");
    }

    #[test]
    fn node_lookup_accepts_name_or_id_unless_ambiguous() {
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
