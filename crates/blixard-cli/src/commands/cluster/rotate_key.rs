//! `blixard cluster rotate-key` and `blixard cluster rotate-api-key`.

use std::io::Write as _;
use std::time::Duration;

use blixard_api::v1::{RotateApiKeyRequest, RotateKeyRequest, RotateKeyResponse};
use blixard_api::view::{count, one_line};
use clap::Args;
use data_encoding::HEXLOWER;
use serde_json::json;

use crate::args::time::parse_duration;
use crate::error::{Failure, Result};
use crate::output::{Format, json};
use crate::resources::api_token::{self, ApiToken};
use crate::session::{Session, call, request_id, unconfirmed};

const NEW_BACKUP: &str = "create a new backup with `blixard cluster backup`";

/// Replace the cluster key, and re-encrypt all secrets.
///
/// Run this as root on a server after `cluster rotate-ca`. No VM restarts, SSH host keys stay the same, and API tokens
/// stay valid. The holder of the old key may know the current values, so set new ones afterwards.
///
/// The re-encryption continues if this command is interrupted. Each run creates another key.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  blixard cluster rotate-key\n  blixard cluster rotate-key --no-wait")]
pub(crate) struct RotateKeyArgs {
    /// How long to wait for the secrets to be re-encrypted.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "2m")]
    pub(crate) timeout: Duration,
    /// Return immediately.
    #[arg(long, conflicts_with = "timeout")]
    pub(crate) no_wait: bool,
}

/// Replace the API's TLS key, and revoke all API tokens.
///
/// Run this as root on a server after `cluster rotate-ca`. Every token pins the old key, so each user needs a new token,
/// and other gRPC clients need the new `api.crt`. Without `--confirm`, this only lists the tokens.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  blixard cluster rotate-api-key\n  blixard cluster rotate-api-key --confirm"
)]
pub(crate) struct RotateApiKeyArgs {
    /// Rotate the key and revoke the tokens.
    #[arg(short = 'y', long, visible_alias = "yes")]
    pub(crate) confirm: bool,
}

pub(super) async fn cluster_key(session: &mut Session<'_>, args: RotateKeyArgs) -> Result {
    let request = RotateKeyRequest { request_id: request_id()?, status_only: false };
    session.survive_restarts();
    let mut progress = session.secrets().rotate_key(call(request)).await?.into_inner();
    if !args.no_wait {
        let followed = tokio::time::timeout(args.timeout, follow(session, &mut progress)).await;
        followed.unwrap_or_else(|_| Err(timed_out(&progress)))?;
    }
    let RotateKeyResponse { key, secrets, waiting_for } = progress;
    let key = HEXLOWER.encode(&key);
    let finished = waiting_for.is_empty();
    let json = json!({ "key": key, "finished": finished, "secrets": secrets, "waitingFor": waiting_for });
    if !finished || session.format == Format::Json {
        return session.print_line(&json, format_args!("rotating the cluster key to {key:.16}"));
    }
    writeln!(session.out, "rotated the cluster key to {key:.16}")?;
    writeln!(session.out, "re-encrypted secrets: {secrets}")?;
    session.out.flush()?;
    session.reporter.line("the old key's holder may know the values; replace them with `blixard secret set`");
    session.reporter.line(NEW_BACKUP);
    Ok(())
}

/// Polls until every secret is re-encrypted.
async fn follow(session: &mut Session<'_>, progress: &mut RotateKeyResponse) -> Result {
    if !progress.waiting_for.is_empty() {
        session.reporter.line(format_args!("re-encrypting {}", count(progress.waiting_for.len(), "secret")));
    }
    while !progress.waiting_for.is_empty() {
        tokio::time::sleep(session.poll_interval).await;
        let request = RotateKeyRequest { status_only: true, ..RotateKeyRequest::default() };
        match session.secrets().rotate_key(call(request)).await.map_err(Failure::from) {
            Ok(response) => *progress = response.into_inner(),
            Err(failure) if failure.is_temporary() => {}
            Err(failure) => return Err(failure),
        }
    }
    Ok(())
}

fn timed_out(progress: &RotateKeyResponse) -> Failure {
    let first = one_line(progress.waiting_for.first().map_or("", String::as_str));
    let waiting = count(progress.waiting_for.len(), "secret");
    let message = format!("the key rotation has not finished: waiting for {waiting}, starting with {first}");
    Failure::unfinished(message)
        .hint("the rotation continues in the background; see `journalctl -u blixardd` on the leader")
        .hint("replace a secret that cannot be decrypted with `blixard secret set`")
}

pub(super) async fn api_key(session: &mut Session<'_>, args: RotateApiKeyArgs) -> Result {
    let request = RotateApiKeyRequest { request_id: request_id()?, confirm: args.confirm };
    let listed = session.access().rotate_api_key(call(request)).await?.into_inner();
    let now_ms = (session.out.now_ms)();
    let view = |token| match ApiToken::new(token, now_ms) {
        token if args.confirm => ApiToken { status: "revoked", ..token },
        token => token,
    };
    let tokens: Vec<_> = listed.tokens.into_iter().map(view).collect();
    if session.format == Format::Json {
        json::write(session.out, &json!({ "rotated": args.confirm, "tokens": tokens }))?;
    } else {
        let (rotated, revoked) =
            if args.confirm { ("rotated", "revoked") } else { ("would rotate", "revoke") };
        writeln!(session.out, "{rotated} the API's key and {revoked} {}", count(tokens.len(), "token"))?;
        if !tokens.is_empty() {
            api_token::write_table(session.out, &tokens)?;
        }
        session.out.flush()?;
        if args.confirm {
            session.reporter.line("create new tokens with `blixard token create` as root on a server");
            session.reporter.line(NEW_BACKUP);
        }
    }
    if args.confirm {
        return Ok(());
    }
    Err(unconfirmed()
        .hint("no token works afterwards, so you need root on a server or an SSH context to create one"))
}
