//! `blixard cluster network` and `blixard network check`.

use std::io::Write as _;

use blixard_core::model::Feature;
use blixard_proto::v1::{CheckNetworkRequest, EnableNetworkRequest, NetworkStatusRequest};
use blixard_types::network::AddressRange;
use blixard_view::{count, one_line};

use super::{Session, call, request_id};
use crate::args::network::ClusterNetworkCommand;
use crate::compatibility::Requires as _;
use crate::error::{ErrorKind, Failure};
use crate::output::network::{Enabled, NetworkCheck, NetworkStatus};
use crate::output::{Format, json, list};

pub(super) async fn run(session: &mut Session<'_>, command: ClusterNetworkCommand) -> Result<(), Failure> {
    match command {
        ClusterNetworkCommand::Enable { range } => enable(session, range).await,
        ClusterNetworkCommand::Status(stale) => status(session, stale.stale).await,
    }
}

async fn enable(session: &mut Session<'_>, range: Option<AddressRange>) -> Result<(), Failure> {
    let range = range.map(|range| range.to_string()).unwrap_or_default();
    let request = EnableNetworkRequest { request_id: request_id()?, range };
    let enabled =
        Enabled::from(session.network().enable(call(request)).await.requires(Feature::ClusterNetwork)?);
    if !enabled.unchecked_hosts.is_empty() {
        session.reporter.warning(format_args!(
            "cannot read the routes of {}, so the range may overlap them; run `blixard network check`",
            list(&enabled.unchecked_hosts, ", ")
        ));
    }
    if session.format == Format::Json {
        return json::write(session.out, &enabled);
    }
    let state = if enabled.changed { "enabled" } else { "is already enabled" };
    writeln!(session.out, "network {state} with range {}", one_line(&enabled.range))?;
    if enabled.changed {
        session.reporter.line("running VMs get an address at their next `blixard vm restart`");
    }
    Ok(())
}

async fn status(session: &mut Session<'_>, stale: bool) -> Result<(), Failure> {
    let request = call(NetworkStatusRequest { stale });
    let status =
        NetworkStatus::from(session.network().status(request).await.requires(Feature::ClusterNetwork)?);
    session.print(&status, |out| status.write(out))
}

pub(super) async fn check(session: &mut Session<'_>) -> Result<(), Failure> {
    let checked =
        session.network().check(call(CheckNetworkRequest {})).await.requires(Feature::ClusterNetwork)?;
    if checked.range.is_empty() {
        return Err(Failure::new(ErrorKind::Refused, "the cluster network is off")
            .hint("run `blixard cluster network enable`"));
    }
    let check = NetworkCheck::from(checked);
    let written = session.print(&check, |out| check.write(out));
    // Problems take precedence over an error in writing the output.
    match check.problem_count() {
        0 => written,
        problems => Err(Failure::new(ErrorKind::Unfinished, format!("found {}", count(problems, "problem")))),
    }
}
