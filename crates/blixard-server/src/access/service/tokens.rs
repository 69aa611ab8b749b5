//! Creates, lists, renews and revokes API tokens.

use blixard_api::hint::with_hint;
use blixard_api::v1::{self, CreateApiTokenRequest, CreateApiTokenResponse, RenewApiTokenRequest};
use blixard_core::access::state::{ApiToken, UserName};
use blixard_core::model::command::{AccessCommand, Command};
use blixard_core::model::{ClusterState, KeyPurpose, Principal, Role};
use blixard_model::{NodeAddress, NodeId, Sha256Hash};
use blixard_pki::AccessToken;
use tonic::Status;

use super::AccessApi;
use crate::Caller;
use crate::gate::token_id;
use crate::service::parse;

/// Maximum number of addresses in a token.
const ADDRESSES_MAX: usize = 16;
/// A longer note is refused before it reaches the log. The state machine has the exact limit.
const NOTE_PROPOSED_MAX: usize = 4096;

impl AccessApi {
    pub(super) async fn make_token(
        &self,
        request: CreateApiTokenRequest,
        caller: &Caller,
    ) -> Result<CreateApiTokenResponse, Status> {
        let server = &self.server;
        let CreateApiTokenRequest { user, ttl_ms, note, addresses } = request;
        let user: UserName = parse(&user)?;
        caller.audit_object(format_args!("user {user}"));
        self.server.require_trusted_node(caller, "create an API token")?;
        if note.len() > NOTE_PROPOSED_MAX {
            return Err(Status::invalid_argument("the note is too long"));
        }
        server.linearize().await?;
        let addresses = self.addresses(&addresses)?;
        let secret = server.token_secret()?;
        let (tls, key) = server.api_tls().await?;
        let token = AccessToken { secret, pin: tls.pin(), addresses };
        let hash = token.hash();
        let command = Command::Access(AccessCommand::CreateToken { hash, user, ttl_ms, note });
        server.proposer().by(caller.principal()).submit(command).await?;
        if server.state.read(|state| state.secrets.key_for(KeyPurpose::Api)) != Some(key) {
            // The token pins the old key. Its secret is never revealed, so a failed revocation does no harm.
            let revoke = Command::Access(AccessCommand::RevokeToken { hash });
            let _ = server.proposer().by(caller.principal()).submit(revoke).await;
            let status = Status::aborted("the API's key was rotated while the token was being created");
            return Err(with_hint(status, "run the command again"));
        }
        caller.describe("token create", &format!("created {}", token_id(hash)));
        let info =
            server.state.read(|state| state.access.tokens.get(&hash).map(|token| view(state, hash, token)));
        Ok(CreateApiTokenResponse { token: token.to_string(), info })
    }

    /// The addresses to put into a token: the requested ones, or else those of the servers.
    fn addresses(&self, requested: &[String]) -> Result<Vec<NodeAddress>, Status> {
        if requested.len() > ADDRESSES_MAX {
            return Err(Status::invalid_argument(format!("a token holds at most {ADDRESSES_MAX} addresses")));
        }
        if !requested.is_empty() {
            return requested.iter().map(|address| parse(address)).collect();
        }
        let Some(listen) = &self.listen else {
            return Err(with_hint(
                Status::failed_precondition("this server accepts no tokens, because `api.listen` is not set"),
                "set `api.listen = \"[::]:7443\"` in blixardd.toml (on NixOS: `services.blixard.settings.api.listen`) \
                 and restart blixardd, or name another server with `--address`",
            ));
        };
        Ok(self.server.state.read(|state| server_addresses(state, self.server.node, listen)))
    }

    /// Finds a token of the caller by its ID or complete text. Errors do not quote `wanted`, which may be a secret.
    fn find(&self, wanted: &str, caller: &Caller) -> Result<(Sha256Hash, v1::ApiToken), Status> {
        let complete = wanted.parse::<AccessToken>().ok().map(|token| token.hash());
        let found = self.server.state.read(|state| {
            let mut tokens = visible(state, caller);
            let found = tokens.find(|&(hash, _)| Some(hash) == complete || token_id(hash) == wanted);
            found.map(|(hash, token)| (hash, view(state, hash, token)))
        });
        found.ok_or_else(|| {
            with_hint(Status::not_found("API token not found"), "run `blixard token list` to see the IDs")
        })
    }

    pub(super) async fn renew(
        &self,
        request: RenewApiTokenRequest,
        caller: &Caller,
    ) -> Result<v1::ApiToken, Status> {
        let server = &self.server;
        let RenewApiTokenRequest { request_id, id, ttl_ms } = request;
        let request_id = server.request_id(&request_id)?;
        let id = if id.is_empty() { caller.token().map(token_id) } else { Some(id) };
        let id = id.ok_or_else(|| {
            let status =
                Status::invalid_argument("this call was not made with an API token, so it must name one");
            with_hint(status, "run `blixard token list` to see the IDs, and then `blixard token renew ID`")
        })?;
        server.linearize().await?;
        let (hash, shown) = self.find(&id, caller)?;
        caller.describe("token renew", &format!("ID {}", shown.id));
        caller.audit_object(format_args!("user {}", shown.user));
        let command = Command::Access(AccessCommand::RenewToken { hash, ttl_ms });
        server.ask_for(request_id, caller.principal(), command).await?;
        Ok(self.find(&shown.id, caller)?.1)
    }

    pub(super) async fn revoke(&self, wanted: &str, caller: &Caller) -> Result<v1::ApiToken, Status> {
        let server = &self.server;
        server.linearize().await?;
        let (hash, shown) = self.find(wanted, caller)?;
        caller.describe("token revoke", &format!("revoked {}", shown.id));
        caller.audit_object(format_args!("user {}", shown.user));
        let command = Command::Access(AccessCommand::RevokeToken { hash });
        server.proposer().by(caller.principal()).submit(command).await?;
        Ok(shown)
    }
}

/// Every server's host with the port of `listen`, starting with this server. A server without an address is named by
/// its node name, which is its host name by default.
fn server_addresses(state: &ClusterState, here: NodeId, listen: &NodeAddress) -> Vec<NodeAddress> {
    let mut servers: Vec<_> =
        state.nodes.iter().filter(|(_, node)| node.roles.contains(&Role::Server)).collect();
    servers.sort_by_key(|&(&id, _)| id != here);
    let addresses = servers.into_iter().filter_map(|(&id, node)| {
        if id == here && !listen.is_unspecified() {
            return Some(listen.clone());
        }
        let host = node.address.as_ref().and_then(|address| address.as_str().rsplit_once(':'));
        format!("{}:{}", host.map_or(node.name.as_str(), |(host, _)| host), listen.port()).parse().ok()
    });
    addresses.take(ADDRESSES_MAX).collect()
}

/// All tokens for an admin, and otherwise the caller's own.
fn visible<'a>(
    state: &'a ClusterState,
    caller: &'a Caller,
) -> impl Iterator<Item = (Sha256Hash, &'a ApiToken)> {
    state.access.tokens.iter().map(|(hash, token)| (*hash, token)).filter(|(_, token)| {
        caller.grants().admin || caller.principal() == Some(Principal::Named { user: token.user })
    })
}

pub(super) fn list(state: &ClusterState, caller: &Caller) -> Vec<v1::ApiToken> {
    let mut tokens: Vec<_> = visible(state, caller).map(|(hash, token)| view(state, hash, token)).collect();
    tokens.sort_by_key(|token| token.created_ms);
    tokens
}

fn view(state: &ClusterState, hash: Sha256Hash, token: &ApiToken) -> v1::ApiToken {
    v1::ApiToken {
        id: token_id(hash),
        user: token.user.to_string(),
        created_ms: token.created.0,
        expires_ms: token.expires.0,
        note: token.note.clone(),
        last_used_ms: token.last_used.map(|at| at.0),
        renewable_until_ms: state.access.renewable_until(token).map(|at| at.0),
    }
}

#[cfg(test)]
mod tests {
    use blixard_core::model::{Fence, Node};

    use super::*;

    #[test]
    fn token_names_every_server_with_this_one_first() {
        let mut state = ClusterState::default();
        for (id, role, address) in [
            (1, Role::Server, Some("[fd00::1]:7440")),
            (2, Role::Server, None),
            (3, Role::Host, Some("n3:7440")),
        ] {
            let mut node = Node::new(format!("n{id}").parse().unwrap(), [role].into(), Fence::Open);
            node.address = address.map(|address| address.parse().unwrap());
            state.nodes.insert(NodeId(id), node);
        }
        let addresses = |listen: &str| -> Vec<String> {
            server_addresses(&state, NodeId(2), &listen.parse().unwrap())
                .iter()
                .map(ToString::to_string)
                .collect()
        };
        assert_eq!(addresses("[::]:7443"), ["n2:7443", "[fd00::1]:7443"]);
        assert_eq!(addresses("10.0.0.2:443"), ["10.0.0.2:443", "[fd00::1]:443"]);
    }
}
