//! `blixard status` and `blixard version`.

use std::io::Write as _;
use std::time::Duration;

use blixard_proto::v1::cluster_service_client::ClusterServiceClient;
use blixard_proto::v1::{StatusRequest, StatusResponse};

use super::{Session, call, node, vm};
use crate::connect::{Target, connect};
use crate::error::{ErrorKind, Failure};
use crate::output::json::{self, Status};
use crate::output::{Format, Out, one_line, status};

/// Timeout for querying the daemon in commands that also work without one. The daemon may take 2 s to detect a missing
/// quorum, and 2 s more for an unresponsive server.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn run(session: &mut Session<'_, '_>) -> Result<(), Failure> {
    let mut status =
        Status::from(session.cluster().status(call(StatusRequest::default())).await?.into_inner());
    note_stale(session, &status.node, status.stale.as_deref());
    // Read the node list from the server's local state, which works without a quorum. If it fails anyway, the cluster's
    // totals are still worth showing.
    for node in node::read_all(session, true).await.iter().flat_map(|list| &list.nodes) {
        *status.nodes_by_state.entry(node.state).or_default() += 1;
    }
    for vm in vm::read_all(session, None, true).await.iter().flat_map(|list| &list.vms) {
        *status.vms_by_status.entry(vm.status).or_default() += 1;
    }
    match session.format {
        Format::Json => json::write(session.out, &status),
        Format::Table => Ok(status::status(session.out, &status)?),
    }
}

/// Warns that the output is a server's local state, which may be out of date.
pub(super) fn note_stale(session: &mut Session<'_, '_>, node: &str, stale: Option<&str>) {
    if let Some(reason) = stale {
        session
            .reporter
            .warning(format_args!("showing the last state known to {node}: {}", one_line(reason)));
    }
}

/// Connects to the daemon and reads the cluster's status, for a command that continues if this fails.
pub(super) async fn try_read(target: &Target, request: StatusRequest) -> Result<StatusResponse, Failure> {
    // The timeout excludes an SSH login, which may wait for a password.
    let logged_in = if target.is_remote() { Some(connect(target).await?) } else { None };
    let read = async {
        let channel = match logged_in {
            Some(channel) => channel,
            None => connect(target).await?,
        };
        Ok(ClusterServiceClient::new(channel).status(request).await?.into_inner())
    };
    let timed_out = |_| Err(Failure::new(ErrorKind::Unreachable, "blixardd did not respond in time"));
    tokio::time::timeout(OPTIONAL_TIMEOUT, read).await.unwrap_or_else(timed_out)
}

pub(super) async fn version(out: &mut Out<'_>, format: Format, target: &Target) -> Result<(), Failure> {
    let client = env!("CARGO_PKG_VERSION");
    let daemon = try_read(target, StatusRequest { stale: true, ..StatusRequest::default() }).await;
    let daemon = daemon.map(|status| status.version);
    if format == Format::Json {
        return json::write(out, &serde_json::json!({ "client": client, "daemon": daemon.ok() }));
    }
    let daemon = daemon.unwrap_or_else(|failure| format!("unknown ({})", failure.message()));
    Ok(writeln!(out, "blixard {client}\nblixardd {}", one_line(&daemon))?)
}
