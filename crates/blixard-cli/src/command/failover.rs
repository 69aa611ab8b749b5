//! `blixard cluster failover`.

use std::io::Write as _;

use blixard_proto::v1::{SetFailoverRequest, StatusRequest};
use tonic::Code;

use super::status::note_stale;
use super::{Session, call, request_id};
use crate::args::failover::FailoverCommand;
use crate::error::{ErrorKind, Failure};
use crate::output::failover::Failover;
use crate::output::{Format, json};

pub(super) async fn run(session: &mut Session<'_, '_>, command: FailoverCommand) -> Result<(), Failure> {
    let too_old = || {
        Failure::new(ErrorKind::Refused, "this server cannot pause failover")
            .hint("upgrade blixardd on every server")
    };
    let status = if matches!(command, FailoverCommand::Status) {
        let status = session.cluster().status(call(StatusRequest::default())).await?.into_inner();
        note_stale(session, &status.node_name, json::some(status.stale).as_deref());
        status.failover.ok_or_else(too_old)?
    } else {
        let paused = matches!(command, FailoverCommand::Pause);
        let request = SetFailoverRequest { request_id: request_id()?.to_vec().into(), paused };
        match session.cluster().set_failover(call(request)).await {
            Err(status) if status.code() == Code::Unimplemented => return Err(too_old()),
            response => response?.into_inner(),
        }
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
