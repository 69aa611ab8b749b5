//! `blixard status`.

use blixard_proto::v1::StatusRequest;

use super::{Session, call};
use crate::error::Failure;
use crate::output::json::{self, Status};
use crate::output::{Format, one_line, text};

pub(super) async fn run(session: &mut Session<'_>) -> Result<(), Failure> {
    let status = Status::from(session.cluster().status(call(StatusRequest::default())).await?.into_inner());
    note_stale(session, &status.node, status.stale.as_deref());
    match session.format {
        Format::Json => json::write(session.out, &status),
        Format::Table => Ok(text::status(session.out, &status)?),
    }
}

/// Warns that the output is a server's local state, which may be out of date.
pub(super) fn note_stale(session: &mut Session<'_>, node: &str, stale: Option<&str>) {
    if let Some(reason) = stale {
        session
            .reporter
            .line(format_args!("warning: showing the last state known to {node}: {}", one_line(reason)));
    }
}
