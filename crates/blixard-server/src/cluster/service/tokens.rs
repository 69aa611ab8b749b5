//! Lists and revokes join tokens.

use blixard_api::hint::with_hint;
use blixard_api::v1::{ListTokensResponse, RevokeTokenRequest, RevokeTokenResponse, TokenInfo};
use blixard_convert::roles_to;
use blixard_core::model::command::{Command, MembershipCommand};
use blixard_core::model::{ClusterState, Principal, Token};
use blixard_core::time::UnixMillis;
use blixard_model::Sha256Hash;
use blixard_pki::JoinToken;
use tonic::Status;

use super::ClusterApi;
use crate::gate::token_id;

impl ClusterApi {
    pub(super) async fn tokens(&self) -> Result<ListTokensResponse, Status> {
        self.server.linearize().await?;
        let now = self.server.clock.wall();
        let mut tokens: Vec<_> = self.server.state.read(|state| {
            state.registry.tokens.iter().map(|(hash, token)| view(state, *hash, token, now)).collect()
        });
        tokens.sort_by_key(|token| token.expires_at_ms);
        Ok(ListTokensResponse { tokens })
    }

    pub(super) async fn revoke(
        &self,
        request: RevokeTokenRequest,
        by: Option<Principal>,
    ) -> Result<RevokeTokenResponse, Status> {
        let id = self.server.request_id(&request.request_id)?;
        self.server.linearize().await?;
        let now = self.server.clock.wall();
        let (token, shown) = self.server.state.read(|state| {
            let (hash, token) = find(state, &request.token)?;
            Ok::<_, Status>((hash, view(state, hash, token, now)))
        })?;
        self.server.ask_for(id, by, Command::Membership(MembershipCommand::RevokeToken { token })).await?;
        Ok(RevokeTokenResponse { token: Some(shown) })
    }
}

/// Looks up a join token by its ID or its complete text. The error does not quote `wanted`, which may be a secret.
fn find<'a>(state: &'a ClusterState, wanted: &str) -> Result<(Sha256Hash, &'a Token), Status> {
    let complete = wanted.parse::<JoinToken>().ok().map(|token| token.secret.hash());
    let matches = |hash: Sha256Hash| Some(hash) == complete || token_id(hash) == wanted;
    let mut tokens = state.registry.tokens.iter().map(|(hash, token)| (*hash, token));
    tokens.find(|(hash, _)| matches(*hash)).ok_or_else(|| {
        with_hint(
            Status::not_found("join token not found"),
            "run `blixard cluster token list` to see the IDs",
        )
    })
}

fn view(state: &ClusterState, hash: Sha256Hash, token: &Token, now: UnixMillis) -> TokenInfo {
    TokenInfo {
        id: token_id(hash),
        roles: roles_to(&token.roles),
        expires_at_ms: token.expires.0,
        expired: now > token.expires,
        node: token.name.as_ref().map_or_default(ToString::to_string),
        used_by: token.used.map_or_default(|used| state.name_of(used.node)),
    }
}

#[cfg(test)]
mod tests {
    use blixard_pki::TokenSecret;

    use super::*;

    #[test]
    fn token_is_found_by_id_or_complete_text() {
        let secret = TokenSecret([9; 32]);
        let addresses = vec!["n1:7440".parse().unwrap()];
        let hash = secret.hash();
        let text =
            JoinToken { secret, fingerprint: Sha256Hash([1; 32]), addresses, pins: Vec::new() }.to_string();
        let mut state = ClusterState::default();
        assert!(!find(&state, &text).unwrap_err().message().contains(&text));
        state
            .registry
            .tokens
            .insert(hash, Token { roles: [].into(), expires: UnixMillis(5), used: None, name: None });
        for wanted in [text, token_id(hash)] {
            assert_eq!(find(&state, &wanted).unwrap().0, hash);
        }
        find(&state, "").unwrap_err();
    }
}
