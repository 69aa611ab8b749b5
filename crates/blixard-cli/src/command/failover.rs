//! `blixard cluster failover`.

use std::io::Write as _;

use blixard_core::model::Feature;
use blixard_proto::v1::{SetFailoverRequest, StatusRequest};

use super::status::read_status;
use super::{Session, call, request_id};
use crate::args::failover::FailoverCommand;
use crate::compatibility::{Requires as _, unsupported};
use crate::error::Failure;
use crate::output::failover::Failover;
use crate::output::{Format, json};

pub(super) async fn run(session: &mut Session<'_>, command: FailoverCommand) -> Result<(), Failure> {
    let status = if matches!(command, FailoverCommand::Status) {
        let status = read_status(session, StatusRequest::default()).await?;
        status.failover.ok_or_else(|| unsupported(Feature::FailoverPause))?
    } else {
        let paused = matches!(command, FailoverCommand::Pause);
        let request = SetFailoverRequest { request_id: request_id()?, paused };
        session.cluster().set_failover(call(request)).await.requires(Feature::FailoverPause)?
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
        session.reporter.warning(format_args!("{exception}"));
    }
    Ok(())
}
