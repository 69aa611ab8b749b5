//! `blixard token`, `blixard whoami`, `blixard tenant list` and `blixard cluster apply`.

use std::io::Write as _;

use blixard_core::model::Feature;
use blixard_pki::AccessToken;
use blixard_proto::v1::{
    ApplyPolicyRequest, CreateApiTokenRequest, ListApiTokensRequest, ListTenantsRequest,
    RevokeApiTokenRequest, WhoAmIRequest,
};
use blixard_view::{caller_roles, count, lines, one_line, utc};
use serde_json::json;

use super::{Session, call, millis, request_id};
use crate::args::access::{ApiTokenCommand, ApplyArgs, CreateTokenArgs};
use crate::compatibility::Requires as _;
use crate::error::{ErrorKind, Failure};
use crate::flake::Nix;
use crate::output::access::{self, ApiToken, Tenant};
use crate::output::{Format, json};

pub(super) async fn token(session: &mut Session<'_>, command: ApiTokenCommand) -> Result<(), Failure> {
    match command {
        ApiTokenCommand::Create(args) => create_token(session, args).await,
        ApiTokenCommand::List => list_tokens(session).await,
        ApiTokenCommand::Revoke { id } => revoke_token(session, &id).await,
    }
}

async fn create_token(session: &mut Session<'_>, args: CreateTokenArgs) -> Result<(), Failure> {
    let request = CreateApiTokenRequest {
        user: args.user,
        ttl_ms: millis(args.expires),
        note: args.note.unwrap_or_default(),
        addresses: args.addresses.iter().map(ToString::to_string).collect(),
    };
    let created = session.access().create_token(call(request)).await.requires(Feature::AccessControl)?;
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

async fn list_tokens(session: &mut Session<'_>) -> Result<(), Failure> {
    let listed =
        session.access().list_tokens(call(ListApiTokensRequest {})).await.requires(Feature::AccessControl)?;
    let now_ms = (session.out.now_ms)();
    let tokens: Vec<_> = listed.tokens.into_iter().map(|token| ApiToken::new(token, now_ms)).collect();
    let names = tokens.iter().map(|token| &token.id);
    session.print_list(
        &json!({ "tokens": tokens }),
        names,
        "no API tokens; create one with `blixard token create USER`",
        |out| access::tokens(out, &tokens),
    )
}

async fn revoke_token(session: &mut Session<'_>, id: &str) -> Result<(), Failure> {
    // The daemon would write the secret to the audit log.
    if id.contains(AccessToken::PREFIX) {
        return Err(Failure::new(ErrorKind::Usage, "expected the ID of a token, not the token itself")
            .hint("`blixard token list` shows the IDs"));
    }
    let request = RevokeApiTokenRequest { id: id.trim().to_owned() };
    let revoked = session.access().revoke_token(call(request)).await.requires(Feature::AccessControl)?;
    let revoked = ApiToken { status: "revoked", ..ApiToken::new(revoked, 0) };
    session.print_line(&revoked, format_args!("{}: revoked", one_line(&revoked.id)))
}

pub(super) async fn whoami(session: &mut Session<'_>) -> Result<(), Failure> {
    let caller = session.access().who_am_i(call(WhoAmIRequest {})).await.requires(Feature::AccessControl)?;
    let json = json!({ "name": caller.name, "admin": caller.admin, "roles": caller.roles });
    let roles = if session.quiet { String::new() } else { format!(": {}", one_line(&caller_roles(&caller))) };
    session.print_line(&json, one_line(&caller.name) + &roles)
}

pub(super) async fn tenants(session: &mut Session<'_>) -> Result<(), Failure> {
    let listed =
        session.access().list_tenants(call(ListTenantsRequest {})).await.requires(Feature::AccessControl)?;
    let tenants: Vec<Tenant> = listed.tenants.into_iter().map(Tenant::from).collect();
    let names = tenants.iter().map(|tenant| &tenant.name);
    session.print_list(
        &json!({ "tenants": tenants }),
        names,
        "no tenants; declare them in `blixard.cluster.tenants`",
        |out| access::tenants(out, &tenants),
    )
}

pub(super) async fn apply(session: &mut Session<'_>, args: ApplyArgs, nix: &Nix) -> Result<(), Failure> {
    let ApplyArgs { flake, dry_run } = args;
    session.reporter.line(format_args!("evaluating {flake}#blixard.cluster"));
    let (policy, messages) = nix.policy(&flake)?;
    lines(&messages).for_each(|line| session.reporter.line(line));
    let request = ApplyPolicyRequest { request_id: request_id()?, policy, dry_run };
    let applied = session.access().apply_policy(call(request)).await.requires(Feature::AccessControl)?;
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
