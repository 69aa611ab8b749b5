//! Pauses and resumes failover: at an operator's request, and around the shutdown of a server that the quorum needs.

use std::time::Duration;

use blixard_api::v1::cluster_service_client::ClusterServiceClient;
use blixard_api::v1::{FailoverStatus, SetFailoverRequest, StatusRequest};
use blixard_core::fencing::state::timings::timeout_ms;
use blixard_core::model::command::{Command, FenceCommand};
use blixard_core::model::{ClusterState, Fence, Node, Presence, Principal};
use blixard_model::{NodeId, chain};
use futures_util::future::join_all;
use tokio::time::timeout;
use tonic::Status;

use crate::Server;

/// How long a stopping server waits for another voter to respond, before it assumes that the voter is down.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a stopping server waits for its request to pause failover to be committed. The quorum may already be lost.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
const RESUME_RETRY_DELAY: Duration = Duration::from_millis(500);

pub(crate) fn view(state: &ClusterState) -> FailoverStatus {
    let hosts = |which: &dyn Fn(&Node) -> bool| -> Vec<String> {
        state.nodes.values().filter(|node| which(node)).map(|node| node.name.to_string()).collect()
    };
    let extended = hosts(&|node| node.extension.is_some());
    let Some(pause) = &state.pause else {
        let disarmed = hosts(&|node| node.fence == Fence::Disarmed && node.presence == Presence::Present);
        return FailoverStatus { disarmed, extended, ..FailoverStatus::default() };
    };
    FailoverStatus {
        paused: true,
        paused_by_operator: pause.by_operator,
        paused_for: pause.for_servers.iter().map(|&node| state.name_of(node)).collect(),
        unconfirmed: pause.unconfirmed.iter().map(|&node| state.name_of(node)).collect(),
        disarmed: Vec::new(),
        extended,
    }
}

pub(crate) async fn set(
    server: &Server,
    request: SetFailoverRequest,
    by: Option<Principal>,
) -> Result<FailoverStatus, Status> {
    let id = server.request_id(&request.request_id)?;
    server.linearize().await?;
    let command = if request.paused {
        FenceCommand::PauseFailover { server: None }
    } else {
        FenceCommand::ResumeFailover { server: None }
    };
    server.ask_for(id, by, Command::Fence(command)).await?;
    await_hosts(server).await?;
    Ok(server.state.read(view))
}

/// Waits until every host has confirmed that failover was paused or resumed. The wait has a timeout, because some hosts
/// may be unreachable.
async fn await_hosts(server: &Server) -> Result<(), Status> {
    let wait_ms = server.state.read(|state| timeout_ms(state.fencing.timings.heartbeat_ms, None));
    let have_followed = |state: &ClusterState| {
        let FailoverStatus { unconfirmed, disarmed, .. } = view(state);
        unconfirmed.is_empty() && disarmed.is_empty()
    };
    server.wait(wait_ms, have_followed).await
}

/// Pauses failover if the cluster loses its quorum when this server stops. Otherwise every host's lease would expire,
/// and its VMs would be killed.
pub async fn pause_before_shutdown(server: &Server) {
    let can_pause = |state: &ClusterState| state.fencing.since.is_some();
    if !server.state.read(can_pause) || !is_needed_for_quorum(server).await {
        return;
    }
    let proposer = server.proposer();
    let pause = FenceCommand::PauseFailover { server: Some(server.node) };
    let proposal = proposer.submit_with_retry(Command::Fence(pause));
    match timeout(server.peers.timeout(COMMIT_TIMEOUT), proposal).await {
        Ok(Ok(_)) => tracing::info!("the quorum needs this server, so failover is paused until it is back"),
        Ok(Err(failure)) => return tracing::warn!(reason = chain(&failure), "cannot pause failover"),
        Err(_) => return tracing::warn!("cannot pause failover, because there is no quorum"),
    }
    let waited = await_hosts(server).await;
    let hosts = server.state.read(view).unconfirmed.join(", ");
    if waited.is_err() || !hosts.is_empty() {
        tracing::warn!(hosts, "these hosts have not confirmed the pause, so their leases may expire");
    }
}

async fn is_needed_for_quorum(server: &Server) -> bool {
    let voters = server.log.raft_status().voters;
    let others = voters.iter().filter(|&&voter| voter != server.node);
    let responses = join_all(others.map(|&voter| responds(server, voter))).await;
    voters.contains(&server.node) && responses.into_iter().filter(|&up| up).count() <= voters.len() / 2
}

async fn responds(server: &Server, voter: NodeId) -> bool {
    let call = async {
        let request = StatusRequest { stale: true, ..StatusRequest::default() };
        ClusterServiceClient::new(server.peers.channel(voter).await?).status(request).await
    };
    matches!(timeout(server.peers.timeout(PROBE_TIMEOUT), call).await, Ok(Ok(_)))
}

/// Ends the failover pause that this server requested at its last shutdown. Drop this future before calling
/// [`pause_before_shutdown`].
pub async fn resume_after_restart(server: Server) {
    let mut changes = server.state.changes();
    let is_awaited = |state: &ClusterState| {
        state.pause.as_ref().is_some_and(|pause| pause.for_servers.contains(&server.node))
    };
    loop {
        changes.mark_unchanged();
        if server.state.read(is_awaited) {
            let resume = FenceCommand::ResumeFailover { server: Some(server.node) };
            if let Err(failure) = server.proposer().submit(Command::Fence(resume)).await {
                tracing::debug!(reason = chain(&failure), "cannot resume failover yet");
            }
            tokio::time::sleep(RESUME_RETRY_DELAY).await;
        } else if changes.changed().await.is_err() {
            return;
        }
    }
}
