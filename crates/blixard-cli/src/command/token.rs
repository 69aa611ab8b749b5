//! `blixard cluster token`.

use std::time::Duration;

use blixard_proto::v1::{CreateTokenRequest, ListTokensRequest, RevokeTokenRequest, Role};
use blixard_types::NodeName;

use super::{Session, call, millis, request_id};
use crate::args::cluster::RoleArg;
use crate::error::Failure;
use crate::output::token::{self, Token, TokenInfo, Tokens};

pub(super) async fn create(
    session: &mut Session<'_>,
    ttl: Duration,
    roles: &[RoleArg],
    node: Option<NodeName>,
) -> Result<(), Failure> {
    let role = |role: &RoleArg| match role {
        RoleArg::Server => Role::Server.into(),
        RoleArg::Host => Role::Host.into(),
        RoleArg::Builder => Role::Builder.into(),
    };
    let request = CreateTokenRequest {
        request_id: request_id()?,
        roles: roles.iter().map(role).collect(),
        ttl_ms: millis(ttl),
        node: node.as_ref().map(ToString::to_string).unwrap_or_default(),
    };
    let response = session.cluster().create_token(call(request)).await?.into_inner();
    if node.is_some() && response.node.is_empty() {
        session
            .reporter
            .warning(format_args!("the server is too old for `--node`, so this token admits any name"));
    }
    let token = Token::from(response);
    // Print only the token, so that it can be redirected to a file.
    session.print_line(&token, &token.token)
}

pub(super) async fn list(session: &mut Session<'_>) -> Result<(), Failure> {
    let response = session.cluster().list_tokens(call(ListTokensRequest {})).await?.into_inner();
    let list = Tokens { tokens: response.tokens.into_iter().map(TokenInfo::from).collect() };
    let names = list.tokens.iter().map(|token| &token.id);
    session.print_list(&list, names, "no join tokens", |out| token::table(out, &list.tokens))
}

pub(super) async fn revoke(session: &mut Session<'_>, token: &str) -> Result<(), Failure> {
    let request = RevokeTokenRequest { request_id: request_id()?, token: token.trim().to_owned() };
    let response = session.cluster().revoke_token(call(request)).await?.into_inner();
    let revoked = TokenInfo { status: "revoked", ..response.token.unwrap_or_default().into() };
    if let Some(node) = &revoked.used_by {
        session
            .reporter
            .warning(format_args!("{node} has already joined with this token; see `blixard node remove`"));
    }
    session.print_line(&revoked, format_args!("{}: revoked", revoked.id))
}
