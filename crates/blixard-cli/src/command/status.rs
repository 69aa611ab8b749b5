//! `blixard status` and `blixard version`.

use std::io::Write as _;
use std::time::Duration;

use blixard_proto::v1::{ClusterHealth, ClusterHealthRequest, StatusRequest, StatusResponse};
use blixard_view::{node_status, one_line};

use super::{Session, call, node, vm};
use crate::compatibility::lacks_method;
use crate::connect::{Target, connect};
use crate::error::{ErrorKind, Failure};
use crate::output::json::{self, Status};
use crate::output::problem::Problem;
use crate::output::style::Out;
use crate::output::{Format, status};

/// Timeout for querying the daemon in commands that also work without one. The daemon may take 2 s to detect a missing
/// quorum, and 2 s more for an unresponsive server.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn run(session: &mut Session<'_>) -> Result<(), Failure> {
    let mut status = Status::from(read_status(session, StatusRequest::default()).await?);
    // Read the node list from the server's local state, which works without a quorum. If it fails anyway, the cluster's
    // totals are still worth showing.
    for node in node::read_all(session, true).await.iter().flat_map(|list| &list.nodes) {
        let state =
            if session.format == Format::Json { node.state } else { node_status(node.state, node.vms) };
        *status.nodes_by_state.entry(state).or_default() += 1;
    }
    for vm in vm::read_all(session, None, true).await.iter().flat_map(|list| &list.vms) {
        *status.vms_by_status.entry(vm.status).or_default() += 1;
    }
    match health(session, true).await {
        Ok(health) => {
            status.problems = Some(health.problems.into_iter().map(Problem::from).collect());
            status.problems_total = Some(health.problems_total);
        }
        Err(error) if lacks_method(&error) => {}
        Err(error) => {
            session.reporter.warning(format_args!("cannot list the problems: {}", one_line(error.message())));
        }
    }
    session.print(&status, |out| status::status(out, &status))
}

async fn health(session: &Session<'_>, all_problems: bool) -> Result<ClusterHealth, tonic::Status> {
    Ok(session.monitoring().health(call(ClusterHealthRequest { all_problems })).await?.into_inner())
}

/// Warns of the problems that a node's state does not show, such as a host that is down but not yet lost.
pub(super) async fn warn_of_nodes(session: &mut Session<'_>, nodes: &[json::Node]) {
    let problems = health(session, false).await.map(|health| health.problems).unwrap_or_default();
    for problem in problems.into_iter().map(Problem::from) {
        if nodes.iter().any(|node| Some(&node.node) == problem.node.as_ref() && node.state != "lost") {
            session.reporter.warning(problem.text());
        }
    }
}

/// Reads the cluster's status. Warns if it is a server's local state, which may be out of date.
pub(super) async fn read_status(
    session: &mut Session<'_>,
    request: StatusRequest,
) -> Result<StatusResponse, Failure> {
    let status = session.cluster().status(call(request)).await?.into_inner();
    if !status.stale.is_empty() {
        let reason = one_line(&status.stale);
        session
            .reporter
            .warning(format_args!("showing the last state known to {}: {reason}", status.node_name));
    }
    Ok(status)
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
        Ok(channel.cluster().status(request).await?.into_inner())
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
