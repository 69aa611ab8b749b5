//! `blixard cluster token`.

use std::io;
use std::time::Duration;

use blixard_api::v1::{self, CreateTokenRequest, ListTokensRequest, RevokeTokenRequest, Role};
use blixard_api::view::{Label as _, utc};
use blixard_model::NodeName;
use clap::{Subcommand, ValueEnum};
use serde::Serialize;

use crate::args::time::parse_duration;
use crate::error::Result;
use crate::output::json::some;
use crate::output::table::Table;
use crate::output::{Out, or_nothing};
use crate::session::{Session, call, millis, request_id};

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create and print a single-use join token.
    ///
    /// The token contains the servers' addresses and the fingerprint of the cluster's certificate authority. On the new
    /// machine, run `blixard cluster join TOKEN`, or save the token in the file that `cluster.join_file` names.
    #[command(after_help = "Example:\n  blixard cluster token create --ttl 10m --role server")]
    Create {
        /// Time until the token expires, such as 10m, 1h30m or 7d.
        #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_duration)]
        ttl: Duration,
        /// Role that the new node may take. May be repeated. By default, all roles are allowed.
        #[arg(long = "role", value_name = "ROLE", value_enum)]
        roles: Vec<RoleArg>,
        /// Admit only a machine with this node name. Required for a name that the policy uses, and for `blixardd rejoin`.
        #[arg(long, value_name = "NAME")]
        node: Option<NodeName>,
    },
    /// List join tokens. Their secrets are not stored, and cannot be shown.
    #[command(visible_alias = "ls", after_help = "Example:\n  blixard cluster token list")]
    List,
    /// Revoke a join token. A node that has already joined with it stays a member.
    #[command(visible_alias = "rm", after_help = "Example:\n  blixard cluster token revoke 3f9a0c1b22de")]
    Revoke {
        /// The token's ID from `cluster token list`, or the token itself.
        #[arg(value_name = "TOKEN")]
        token: String,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum RoleArg {
    Server,
    Host,
    Builder,
}

pub(super) async fn run(session: &mut Session<'_>, command: TokenCommand) -> Result {
    match command {
        TokenCommand::Create { ttl, roles, node } => create(session, ttl, &roles, node).await,
        TokenCommand::List => list(session).await,
        TokenCommand::Revoke { token } => revoke(session, &token).await,
    }
}

async fn create(
    session: &mut Session<'_>,
    ttl: Duration,
    roles: &[RoleArg],
    node: Option<NodeName>,
) -> Result {
    crate::flake::check_outside_flakes(session.out_file, "a token")?;
    let role = |role: &RoleArg| match role {
        RoleArg::Server => Role::Server.into(),
        RoleArg::Host => Role::Host.into(),
        RoleArg::Builder => Role::Builder.into(),
    };
    let request = CreateTokenRequest {
        request_id: request_id()?,
        roles: roles.iter().map(role).collect(),
        ttl_ms: millis(ttl),
        node: node.as_ref().map_or_default(ToString::to_string),
    };
    if node.is_some() {
        session.require_supported_cluster().await?;
    }
    let response = session.cluster().create_token(call(request)).await?.into_inner();
    let token = Token::from(response);
    // Print only the token, so that it can be redirected to a file.
    session.print_line(&token, &token.token)
}

async fn list(session: &mut Session<'_>) -> Result {
    let response = session.cluster().list_tokens(call(ListTokensRequest {})).await?.into_inner();
    let list = Tokens { tokens: response.tokens.into_iter().map(TokenInfo::from).collect() };
    let names = list.tokens.iter().map(|token| &token.id);
    session.print_list(&list, names, "no join tokens", |out| write_table(out, &list.tokens))
}

async fn revoke(session: &mut Session<'_>, token: &str) -> Result {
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

/// The JSON output of `blixard cluster token create`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::struct_field_names, reason = "field names are JSON keys")]
struct Token {
    token: String,
    /// The join token's ID.
    id: Option<String>,
    roles: Vec<&'static str>,
    expires_at_ms: u64,
}

/// The JSON output of `blixard cluster token list`.
#[derive(Debug, Serialize)]
struct Tokens {
    tokens: Vec<TokenInfo>,
}

/// A join token without its secret.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct TokenInfo {
    id: String,
    /// The join token's status: `unused`, `used` or `expired`; `revoked` in the output of `cluster token revoke`.
    status: &'static str,
    roles: Vec<&'static str>,
    expires_at_ms: u64,
    /// The node that joined with the token.
    used_by: Option<String>,
    /// The only node name that the token admits. Absent if it admits any.
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<String>,
}

impl From<v1::CreateTokenResponse> for Token {
    fn from(response: v1::CreateTokenResponse) -> Self {
        let roles = response.roles.into_iter().map(v1::Role::label_of).collect();
        Self { token: response.token, id: some(response.id), roles, expires_at_ms: response.expires_at_ms }
    }
}

impl From<v1::TokenInfo> for TokenInfo {
    fn from(token: v1::TokenInfo) -> Self {
        let used_by = some(token.used_by);
        let status = match used_by {
            Some(_) => "used",
            None if token.expired => "expired",
            None => "unused",
        };
        let roles = token.roles.into_iter().map(v1::Role::label_of).collect();
        let v1::TokenInfo { id, expires_at_ms, node, .. } = token;
        Self { id, status, roles, expires_at_ms, used_by, node: some(node) }
    }
}

fn write_table(out: &mut Out<'_>, tokens: &[TokenInfo]) -> io::Result<()> {
    let mut table = Table::new(["ID", "STATUS", "ROLES", "EXPIRES", "USED BY"]);
    for token in tokens {
        table.row([
            token.id.clone(),
            token.status.to_owned(),
            token.roles.join(","),
            utc(token.expires_at_ms),
            or_nothing(
                token.used_by.clone().or_else(|| Some(format!("(only for {})", token.node.as_ref()?))),
            ),
        ]);
    }
    table.write(out)
}
