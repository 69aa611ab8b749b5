//! `blixard token`.

use std::io::Write as _;
use std::time::Duration;

use blixard_api::v1::{
    CreateApiTokenRequest, ListApiTokensRequest, RenewApiTokenRequest, RevokeApiTokenRequest,
};
use blixard_api::view::{one_line, utc};
use blixard_model::NodeAddress;
use blixard_pki::AccessToken;
use clap::{Args, Subcommand};
use serde_json::json;

use crate::args::time::parse_duration;
use crate::error::{Failure, Result};
use crate::output::{Format, json};
use crate::resources::api_token::{self, ApiToken};
use crate::session::{Session, call, millis, request_id};

const CREATE_HELP: &str = "\
Examples:
  blixard token create ci --note 'deploy job' > ci.token
  blixard token create alice --expires 7d --address blixard.example.org:7443";

#[derive(Debug, Subcommand)]
pub(crate) enum ApiTokenCommand {
    /// Create and print an API token for a user.
    ///
    /// The token contains the servers' addresses and the hash of their key, so a client needs nothing else. It is shown
    /// only once. This command needs the role `admin`, and `api.listen` or `web.listen` in the daemon's configuration.
    #[command(after_help = CREATE_HELP)]
    Create(CreateTokenArgs),
    /// List your API tokens, or all of them if you are an admin.
    #[command(visible_alias = "ls", after_help = "Example:\n  blixard token list")]
    List,
    /// Extend one of your API tokens before it expires.
    ///
    /// The token stays the same, so its copies keep working. The policy's `tokenRenewalLimitMs` limits its total lifetime.
    #[command(
        after_help = "Examples:\n  blixard token renew\n  blixard token renew 3f9a0c1b22de --expires 30d"
    )]
    Renew {
        /// The token's ID from `token list`. Defaults to the token that this command uses.
        #[arg(value_name = "ID")]
        id: Option<String>,
        /// Time from now until the token expires, such as 12h or 30d. A renewal never shortens a token.
        #[arg(long, value_name = "TIME", default_value = "90d", value_parser = parse_duration)]
        expires: Duration,
    },
    /// Revoke an API token, and end the calls that use it.
    #[command(visible_alias = "rm", after_help = "Example:\n  blixard token revoke 3f9a0c1b22de")]
    Revoke {
        /// The token's ID from `token list`.
        #[arg(value_name = "ID")]
        id: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CreateTokenArgs {
    /// A user of `blixard.cluster.users`, or the built-in user `admin`.
    #[arg(value_name = "USER")]
    pub(crate) user: String,
    /// Time until the token expires, such as 12h or 30d.
    #[arg(long, value_name = "TIME", default_value = "90d", value_parser = parse_duration)]
    pub(crate) expires: Duration,
    /// Text that `token list` shows.
    #[arg(long, value_name = "TEXT")]
    pub(crate) note: Option<String>,
    /// Address at which clients reach a server. May be repeated. By default, the addresses of all servers are used.
    #[arg(long = "address", value_name = "HOST:PORT")]
    pub(crate) addresses: Vec<NodeAddress>,
}

pub(super) async fn run(session: &mut Session<'_>, command: ApiTokenCommand) -> Result {
    match command {
        ApiTokenCommand::Create(args) => create(session, args).await,
        ApiTokenCommand::List => list(session).await,
        ApiTokenCommand::Renew { id, expires } => renew(session, id.as_deref(), expires).await,
        ApiTokenCommand::Revoke { id } => revoke(session, &id).await,
    }
}

async fn create(session: &mut Session<'_>, args: CreateTokenArgs) -> Result {
    crate::flake::check_outside_flakes(session.out_file, "a token")?;
    let request = CreateApiTokenRequest {
        user: args.user,
        ttl_ms: millis(args.expires),
        note: args.note.unwrap_or_default(),
        addresses: args.addresses.iter().map(ToString::to_string).collect(),
    };
    let created = session.access().create_token(call(request)).await?.into_inner();
    let info = ApiToken::new(created.info.unwrap_or_default(), (session.out.now_ms)());
    if session.format == Format::Json {
        return json::write(session.out, &ApiToken { token: Some(created.token), ..info });
    }
    let id = one_line(&info.id);
    let user = one_line(&info.user);
    let expires = utc(info.expires_at_ms);
    session.reporter.line(format_args!("created token {id} for {user}; it expires at {expires}"));
    // Print only the token, so that it can be redirected to a file.
    Ok(writeln!(session.out, "{}", one_line(&created.token))?)
}

async fn list(session: &mut Session<'_>) -> Result {
    let listed = session.access().list_tokens(call(ListApiTokensRequest {})).await?.into_inner();
    let now_ms = (session.out.now_ms)();
    let tokens: Vec<_> = listed.tokens.into_iter().map(|token| ApiToken::new(token, now_ms)).collect();
    let names = tokens.iter().map(|token| &token.id);
    let none = "no API tokens; create one with `blixard token create USER`";
    session.print_list(&json!({ "tokens": tokens }), names, none, |out| api_token::write_table(out, &tokens))
}

fn checked_id(id: &str) -> Result<String> {
    let problem = match id.trim() {
        // The daemon would write the secret to the audit log.
        id if id.contains(AccessToken::PREFIX) => "expected the ID of a token, not the token itself",
        "" => "the ID of the token is empty",
        id => return Ok(id.to_owned()),
    };
    Err(Failure::usage(problem).hint("`blixard token list` shows the IDs"))
}

async fn renew(session: &mut Session<'_>, id: Option<&str>, expires: Duration) -> Result {
    let id = id.map(checked_id).transpose()?.unwrap_or_default();
    let request = RenewApiTokenRequest { request_id: request_id()?, id, ttl_ms: millis(expires) };
    let renewed = session.access().renew_token(call(request)).await?.into_inner();
    let token = ApiToken::new(renewed, (session.out.now_ms)());
    if token.renewable_until_ms.is_some_and(|limit| limit <= token.expires_at_ms) {
        session.reporter.warning(
            "the token has reached the policy's limit; ask an admin for a new one before it expires",
        );
    }
    session
        .print_line(&token, format_args!("{}: expires at {}", one_line(&token.id), utc(token.expires_at_ms)))
}

async fn revoke(session: &mut Session<'_>, id: &str) -> Result {
    let request = RevokeApiTokenRequest { id: checked_id(id)? };
    let revoked = session.access().revoke_token(call(request)).await?.into_inner();
    let revoked = ApiToken { status: "revoked", ..ApiToken::new(revoked, 0) };
    session.print_line(&revoked, format_args!("{}: revoked", one_line(&revoked.id)))
}
