//! `blixard token`, `blixard whoami`, `blixard tenant list` and `blixard cluster apply`.

use std::io::Write as _;

use blixard_pki::AccessToken;
use blixard_proto::v1::{
    ApplyPolicyRequest, CreateApiTokenRequest, ListApiTokensRequest, ListTenantsRequest,
    RevokeApiTokenRequest, WhoAmIRequest,
};
use blixard_view::{count, lines, one_line, utc};
use serde_json::json;
use tonic::{Code, Response, Status};

use super::{Session, call, millis, request_id, write_names};
use crate::args::access::{ApiTokenCommand, ApplyArgs, CreateTokenArgs};
use crate::error::{ErrorKind, Failure};
use crate::flake::Nix;
use crate::output::access::{self, ApiToken, Tenant};
use crate::output::{Format, json};

pub(super) async fn token(session: &mut Session<'_, '_>, command: ApiTokenCommand) -> Result<(), Failure> {
    match command {
        ApiTokenCommand::Create(args) => create_token(session, args).await,
        ApiTokenCommand::List => list_tokens(session).await,
        ApiTokenCommand::Revoke { id } => revoke_token(session, &id).await,
    }
}

async fn create_token(session: &mut Session<'_, '_>, args: CreateTokenArgs) -> Result<(), Failure> {
    let request = CreateApiTokenRequest {
        user: args.user,
        ttl_ms: millis(args.expires),
        note: args.note.unwrap_or_default(),
        addresses: args.addresses.iter().map(ToString::to_string).collect(),
    };
    let created = response(session.access().create_token(call(request)).await)?;
    let info = ApiToken::new(created.info.unwrap_or_default(), (session.out.now_ms)());
    if session.format == Format::Json {
        return json::write(session.out, &ApiToken { token: Some(created.token), ..info });
    }
    let (id, user, expires) = (one_line(&info.id), one_line(&info.user), utc(info.expires_at_ms));
    session.reporter.line(format_args!("created token {id} for {user}; it expires at {expires}"));
    // Print only the token, so that it can be redirected to a file.
    Ok(writeln!(session.out, "{}", one_line(&created.token))?)
}

async fn list_tokens(session: &mut Session<'_, '_>) -> Result<(), Failure> {
    let listed = response(session.access().list_tokens(call(ListApiTokensRequest {})).await)?;
    let now_ms = (session.out.now_ms)();
    let tokens: Vec<_> = listed.tokens.into_iter().map(|token| ApiToken::new(token, now_ms)).collect();
    match session.format {
        Format::Json => json::write(session.out, &json!({ "tokens": tokens })),
        Format::Table if session.quiet => write_names(session.out, tokens.iter().map(|token| &token.id)),
        Format::Table if tokens.is_empty() => {
            session.reporter.line("no API tokens; create one with `blixard token create USER`");
            Ok(())
        }
        Format::Table => Ok(access::tokens(session.out, &tokens)?),
    }
}

async fn revoke_token(session: &mut Session<'_, '_>, id: &str) -> Result<(), Failure> {
    // The daemon would write the secret to the audit log.
    if id.contains(AccessToken::PREFIX) {
        return Err(Failure::new(ErrorKind::Usage, "expected the ID of a token, not the token itself")
            .hint("`blixard token list` shows the IDs"));
    }
    let request = RevokeApiTokenRequest { id: id.trim().to_owned() };
    let revoked = response(session.access().revoke_token(call(request)).await)?;
    let revoked = ApiToken { status: "revoked", ..ApiToken::new(revoked, 0) };
    match session.format {
        Format::Json => json::write(session.out, &revoked),
        Format::Table => Ok(writeln!(session.out, "{}: revoked", one_line(&revoked.id))?),
    }
}

pub(super) async fn whoami(session: &mut Session<'_, '_>) -> Result<(), Failure> {
    let caller = response(session.access().who_am_i(call(WhoAmIRequest {})).await)?;
    match session.format {
        Format::Json => json::write(
            session.out,
            &json!({ "name": caller.name, "admin": caller.admin, "roles": caller.roles }),
        ),
        Format::Table if session.quiet => Ok(writeln!(session.out, "{}", one_line(&caller.name))?),
        Format::Table => Ok(access::caller(session.out, &caller)?),
    }
}

pub(super) async fn tenants(session: &mut Session<'_, '_>) -> Result<(), Failure> {
    let listed = response(session.access().list_tenants(call(ListTenantsRequest {})).await)?;
    let tenants: Vec<Tenant> = listed.tenants.into_iter().map(Tenant::from).collect();
    match session.format {
        Format::Json => json::write(session.out, &json!({ "tenants": tenants })),
        Format::Table if session.quiet => write_names(session.out, tenants.iter().map(|tenant| &tenant.name)),
        Format::Table if tenants.is_empty() => {
            session.reporter.line("no tenants; declare them in `blixard.cluster.tenants`");
            Ok(())
        }
        Format::Table => Ok(access::tenants(session.out, &tenants)?),
    }
}

pub(super) async fn apply(session: &mut Session<'_, '_>, args: ApplyArgs, nix: &Nix) -> Result<(), Failure> {
    let ApplyArgs { flake, dry_run } = args;
    session.reporter.line(format_args!("evaluating {flake}#blixard.cluster"));
    let (policy, messages) = nix.policy(&flake)?;
    lines(&messages).for_each(|line| session.reporter.line(line));
    let request = ApplyPolicyRequest { request_id: request_id()?.to_vec().into(), policy, dry_run };
    let applied = response(session.access().apply_policy(call(request)).await)?;
    for warning in &applied.warnings {
        session.reporter.warning(one_line(warning));
    }
    if session.format == Format::Json {
        let result = json!({ "dryRun": dry_run, "changes": applied.changes, "warnings": applied.warnings });
        return json::write(session.out, &result);
    }
    for change in &applied.changes {
        writeln!(session.out, "{}", one_line(change))?;
    }
    session.out.flush()?;
    session.reporter.line(match applied.changes.len() {
        0 => "the policy is unchanged".to_owned(),
        changes if dry_run => format!("dry run: {} not applied", count(changes, "change")),
        changes => format!("applied {}", count(changes, "change")),
    });
    Ok(())
}

/// Unwraps a response, and explains the error of a daemon that predates the service.
pub(super) fn response<T>(result: Result<Response<T>, Status>) -> Result<T, Failure> {
    match result {
        Err(status) if status.code() == Code::Unimplemented => Err(Failure::new(
            ErrorKind::Refused,
            "this daemon does not support users, API tokens or auditing",
        )
        .hint("upgrade blixardd on this node and on every server")),
        result => Ok(result?.into_inner()),
    }
}
