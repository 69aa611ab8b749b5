//! Records the nodes' addresses and port conflicts in the cluster state.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use blixard_core::model::command::{Command, NetworkCommand};
use blixard_core::model::{NodeReport, REPORT_ENTRIES_MAX};
use blixard_core::ports::host_network::HostNetworkError;
use blixard_model::NodeId;
use tonic::Status;

use crate::Server;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Proposes nothing if the state has this report already.
pub(super) async fn record(server: &Server, node: NodeId, report: NodeReport) -> Result<(), Status> {
    if !report.is_within_limits() {
        return Err(Status::invalid_argument(format!(
            "report: a list has more than {REPORT_ENTRIES_MAX} entries"
        )));
    }
    let is_known = server
        .state
        .read(|state| *state.network.reports.get(&node).unwrap_or(&NodeReport::default()) == report);
    if is_known {
        return Ok(());
    }
    let (proposer, command) = (server.proposer(), Command::Network(NetworkCommand::Report { node, report }));
    proposer.propose_with_retry(proposer.fresh_request(), command).await?;
    Ok(())
}

/// Keeps the addresses of a server without the host role up to date while any VM has an address. Never returns.
pub async fn report_addresses(server: Server, read: fn() -> Result<BTreeSet<IpAddr>, HostNetworkError>) {
    loop {
        let range =
            server.state.read(|state| state.network.range.filter(|_| !state.network.addresses.is_empty()));
        if let Some(range) = range
            && let Ok(addresses) = read()
            && let Err(status) =
                record(&server, server.node, NodeReport::new(range, addresses.into_iter(), &BTreeSet::new()))
                    .await
        {
            tracing::debug!(reason = status.message(), "cannot report this server's addresses; retrying");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
