//! `blixard cluster rotate-ca`.

use std::io::Write as _;
use std::time::Duration;

use blixard_api::v1::{RotateCaRequest, RotateCaResponse, RotationPhase};
use clap::Args;
use data_encoding::HEXLOWER;

use crate::args::time::parse_duration;
use crate::error::{Failure, Result};
use crate::output::Format;
use crate::session::{Session, call, request_id};

/// Replace the cluster's certificate authority.
///
/// Run this as root on a server after a server was removed, or a server's disk or a backup was lost. Every node gets a
/// new key and certificate, and then rejects the old certificate authority. VMs keep running. All join tokens are
/// revoked, and earlier backups no longer match the cluster.
///
/// Every node must take part. The rotation continues if this command is interrupted; run it again to see the progress.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  blixard cluster rotate-ca\n  blixard cluster rotate-ca --timeout 10m")]
pub(crate) struct RotateCaArgs {
    /// Abandon an unfinished rotation, and start again with another new certificate authority.
    #[arg(long)]
    pub(crate) restart: bool,
    /// How long to wait for the rotation to finish.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "2m")]
    pub(crate) timeout: Duration,
    /// Return immediately.
    #[arg(long, conflicts_with = "timeout")]
    pub(crate) no_wait: bool,
}

pub(super) async fn run(session: &mut Session<'_>, args: RotateCaArgs) -> Result {
    let request_id = request_id()?;
    let request = RotateCaRequest { request_id, restart: args.restart, status_only: false };
    let mut progress = session.cluster().rotate_ca(call(request)).await?.into_inner();
    check(&progress)?;
    if !args.no_wait {
        let followed = tokio::time::timeout(args.timeout, follow(session, &mut progress)).await;
        followed.unwrap_or_else(|_| Err(timed_out(&progress)))?;
    }
    write(session, &progress)
}

/// Polls until the rotation has finished, and prints each change.
async fn follow(session: &mut Session<'_>, progress: &mut RotateCaResponse) -> Result {
    let mut printed = String::new();
    while progress.phase() != RotationPhase::Unspecified {
        let line = waiting(progress);
        if line != printed {
            session.reporter.line(&line);
            printed = line;
        }
        session.survive_restarts();
        tokio::time::sleep(session.poll_interval).await;
        let request = RotateCaRequest { status_only: true, ..RotateCaRequest::default() };
        match session.cluster().rotate_ca(call(request)).await.map_err(Failure::from) {
            Ok(response) => *progress = response.into_inner(),
            Err(failure) if failure.is_temporary() => {}
            Err(failure) => return Err(failure),
        }
        check(progress)?;
    }
    Ok(())
}

fn waiting(progress: &RotateCaResponse) -> String {
    let (step, action) = match progress.phase() {
        RotationPhase::Unspecified | RotationPhase::Trust => (1, "trust the new CA"),
        RotationPhase::Issue => (2, "switch to a new certificate"),
        RotationPhase::Retire => (3, "stop trusting the old CA"),
    };
    format!("step {step} of 3: waiting for {} to {action}", progress.waiting_for.join(", "))
}

/// Fails if the rotation can never finish.
fn check(progress: &RotateCaResponse) -> Result {
    if !progress.disputed.is_empty() {
        let nodes = progress.disputed.join(", ");
        let message = format!("the CA rotation has stopped: two machines claim to be {nodes}");
        return Err(Failure::unfinished(message).hint(
            "a copy of the node is running, or the old CA key is being misused; block that machine, then run \
             `blixard cluster rotate-ca --restart`",
        ));
    }
    if progress.exposed {
        let message = "the CA rotation has stopped: a server that may have the new CA key was removed";
        return Err(Failure::unfinished(message).hint("run `blixard cluster rotate-ca` to start again"));
    }
    Ok(())
}

fn timed_out(progress: &RotateCaResponse) -> Failure {
    Failure::unfinished(format!("the CA rotation has not finished: {}", waiting(progress)))
        .hint(
            "start blixardd on each of these nodes and see `journalctl -u blixardd` there, or remove the node \
             with `blixard node remove`",
        )
        .hint("the rotation continues in the background; run `blixard cluster rotate-ca` to wait again")
}

fn write(session: &mut Session<'_>, progress: &RotateCaResponse) -> Result {
    let authority = HEXLOWER.encode(&progress.authority);
    let finished = progress.phase() == RotationPhase::Unspecified;
    let json = serde_json::json!({
        "authority": authority, "finished": finished, "nodes": progress.nodes, "waitingFor": progress.waiting_for,
    });
    if !finished || session.format == Format::Json {
        return session.print_line(&json, format_args!("rotating the certificate authority to {authority}"));
    }
    writeln!(session.out, "rotated the certificate authority to {authority}")?;
    writeln!(session.out, "nodes with a new certificate: {}", progress.nodes.join(", "))?;
    session.reporter.line("create a new backup with `blixard cluster backup`");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_names_missing_nodes() {
        let progress = RotateCaResponse {
            phase: RotationPhase::Trust.into(),
            waiting_for: vec!["beta".to_owned(), "gamma".to_owned()],
            ..RotateCaResponse::default()
        };
        check(&progress).unwrap();
        assert!(timed_out(&progress).message().ends_with("waiting for beta, gamma to trust the new CA"));
    }

    #[test]
    fn stopped_rotation_is_an_error() {
        let disputed = RotateCaResponse { disputed: vec!["beta".to_owned()], ..RotateCaResponse::default() };
        assert!(check(&disputed).unwrap_err().message().ends_with("two machines claim to be beta"));
        check(&RotateCaResponse { exposed: true, ..RotateCaResponse::default() }).unwrap_err();
    }
}
