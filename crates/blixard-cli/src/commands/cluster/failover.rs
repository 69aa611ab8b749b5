//! `blixard cluster failover`.

use std::io::Write as _;

use blixard_api::v1::{SetFailoverRequest, StatusRequest};
use clap::Subcommand;

use crate::error::{Result, too_old};
use crate::output::{Format, json};
use crate::resources::failover::Failover;
use crate::resources::status::read_status;
use crate::session::{Session, call, request_id};

/// Pause or resume failover, for planned work on the network.
#[derive(Debug, Clone, Copy, Subcommand)]
pub(crate) enum FailoverCommand {
    /// Keep all VMs running where they are, even on hosts that lose contact with the cluster.
    ///
    /// Leases have no deadline until you resume, and no host is declared lost automatically. The VMs of a host that
    /// fails meanwhile stay down until it is back, or until you run `blixard node lost`.
    #[command(after_help = "Example:\n  blixard cluster failover pause")]
    Pause,
    /// Fence and fail over the VMs of unreachable hosts again.
    ///
    /// A host can be declared lost automatically only after it has confirmed a new lease deadline. This also ends a
    /// pause that a server began when it shut down.
    #[command(after_help = "Example:\n  blixard cluster failover resume")]
    Resume,
    /// Show whether failover is paused, and which hosts cannot fail over.
    #[command(after_help = "Example:\n  blixard cluster failover status")]
    Status,
}

pub(super) async fn run(session: &mut Session<'_>, command: FailoverCommand) -> Result {
    let status = if matches!(command, FailoverCommand::Status) {
        let status = read_status(session, StatusRequest::default()).await?;
        status.failover.ok_or_else(too_old)?
    } else {
        let paused = matches!(command, FailoverCommand::Pause);
        let request = SetFailoverRequest { request_id: request_id()?, paused };
        session.cluster().set_failover(call(request)).await?.into_inner()
    };
    let failover = Failover::from(status);
    if session.format == Format::Json {
        return json::write(session.out, &failover);
    }
    match command {
        FailoverCommand::Resume if !failover.paused => writeln!(session.out, "failover resumed")?,
        _ => writeln!(session.out, "failover {}", failover.summary())?,
    }
    for exception in failover.exceptions() {
        session.reporter.warning(exception);
    }
    Ok(())
}
