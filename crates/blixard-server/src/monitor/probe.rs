//! Observes the facts that are not replicated: the quorum, silent nodes, and the servers' free disk space.
//!
//! Rounds run on demand, so a cluster that no client watches sends no probes. Concurrent callers share one round.

use std::sync::Arc;
use std::time::Duration;

use blixard_api::v1::cluster_service_client::ClusterServiceClient;
use blixard_api::v1::peer_service_client::PeerServiceClient;
use blixard_api::v1::{ListNodesRequest, ReplicationRequest, ReplicationResponse, StatusRequest};
use blixard_core::model::Role;
use blixard_core::problems::Observation;
use blixard_core::time::BootMillis;
use blixard_model::NodeId;
use futures_util::future::join_all;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use super::liveness::{Liveness, Round};
use crate::{Server, status};

const ROUND_TIMEOUT: Duration = Duration::from_secs(1);
/// A shorter timeout for a node that is already silent, so that a dead node does not delay every response by a second.
const SILENT_NODE_TIMEOUT: Duration = Duration::from_millis(350);
/// A healthy server acknowledges several messages of the leader in each second.
const UNREPLICATED_MS: u64 = 5000;
/// How long an observation is reused.
const MAX_AGE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Prober(Mutex<Rounds>);

#[derive(Default)]
struct Rounds {
    liveness: Liveness,
    latest: Option<(Instant, Arc<Observation>)>,
}

/// A node's response to a probe.
struct Reply {
    free_bytes: Option<u64>,
}

impl Prober {
    pub(super) async fn observe(&self, server: &Server) -> Arc<Observation> {
        let mut rounds = self.0.lock().await;
        if let Some((_, observed)) = rounds.latest.as_ref().filter(|(at, _)| at.elapsed() < MAX_AGE) {
            return Arc::clone(observed);
        }
        let observed = Arc::new(round(server, &mut rounds.liveness).await);
        rounds.latest = Some((Instant::now(), Arc::clone(&observed)));
        observed
    }
}

async fn round(server: &Server, liveness: &mut Liveness) -> Observation {
    let started = server.clock.boot();
    let deadline = Instant::now() + server.peers.timeout(ROUND_TIMEOUT);
    let silent = liveness.silent();
    let probe_in_time = |node: NodeId| {
        let limit = if silent.contains(&node) { SILENT_NODE_TIMEOUT } else { ROUND_TIMEOUT };
        let deadline = deadline.min(Instant::now() + server.peers.timeout(limit));
        async move { (node, timeout_at(deadline, probe(server, node)).await.ok().flatten()) }
    };
    let servers: Vec<NodeId> = server.state.read(|state| {
        state.nodes.iter().filter(|(_, node)| node.roles.contains(&Role::Server)).map(|(id, _)| *id).collect()
    });
    let others = async {
        let heartbeats =
            timeout(server.peers.timeout(ROUND_TIMEOUT / 2), heartbeats(server)).await.ok().flatten();
        for &(node, at) in heartbeats.iter().flatten() {
            liveness.record_heartbeat(node, at);
        }
        let suspects = server.state.read(|state| liveness.suspects(state, started));
        (heartbeats.is_some(), join_all(suspects.into_iter().map(probe_in_time)).await)
    };
    let leader = server.log.raft_status().leader;
    let (stale, report, servers, (has_heartbeats, others)) = tokio::join!(
        staleness(server),
        timeout_at(deadline, ask_leader(server, leader)),
        join_all(servers.into_iter().map(probe_in_time)),
        others
    );
    let probes = servers.iter().chain(&others).map(|(node, reply)| (*node, reply.is_some())).collect();
    let round = Round { started, probes, has_heartbeats: has_heartbeats && stale.is_none() };
    server.state.read(|state| liveness.record_round(state, &round));
    let free_bytes = servers.into_iter().filter_map(|(node, reply)| Some((node, reply?.free_bytes?)));
    let report = report.ok().flatten().unwrap_or_default();
    // A server reports 0 if it cannot read its free space.
    Observation {
        unreplicated: report.silent.into_iter().map(NodeId).collect(),
        failing_duties: report.failing_duties.into_iter().collect(),
        unproven_duties: server.duty_failures.unproven(),
        old_servers: (report.old_servers.into_iter().chain(server.old_servers.running()))
            .filter_map(|(name, is_replaced)| Some((name.parse().ok()?, is_replaced)))
            .collect(),
        stale,
        leader,
        voters: server.log.raft_status().voters,
        silent: liveness.silent(),
        free_bytes: free_bytes.filter(|(_, free)| *free > 0).collect(),
    }
}

/// What only the leader knows. Empty unless this server leads.
pub(crate) fn leader_report(server: &Server) -> ReplicationResponse {
    let members = server.membership.progress().into_iter().flatten();
    let silent = members.filter(|progress| progress.silent_ms.is_none_or(|ms| ms > UNREPLICATED_MS));
    ReplicationResponse {
        silent: silent.map(|progress| progress.member.node.0).collect(),
        failing_duties: server.duty_failures.lasting().into_iter().collect(),
        old_servers: server.old_servers.running().into_iter().collect(),
    }
}

async fn ask_leader(server: &Server, leader: Option<NodeId>) -> Option<ReplicationResponse> {
    let leader = leader?;
    if leader == server.node {
        return Some(leader_report(server));
    }
    let mut client = PeerServiceClient::new(server.peers.channel(leader).await.ok()?);
    Some(client.replication(ReplicationRequest {}).await.ok()?.into_inner())
}

async fn staleness(server: &Server) -> Option<String> {
    let limit = server.peers.timeout(ROUND_TIMEOUT);
    match timeout(limit, server.linearize()).await {
        Ok(Ok(())) => None,
        Ok(Err(status)) => Some(status::first_line(&status)),
        Err(_) if server.log.raft_status().leader.is_some() => {
            Some(format!("no quorum confirmed the leader within {} s", limit.as_secs()))
        }
        Err(_) => Some("no quorum: the cluster has no leader".to_owned()),
    }
}

/// When the leader last received each host's heartbeat. `None` without a reachable leader.
async fn heartbeats(server: &Server) -> Option<Vec<(NodeId, BootMillis)>> {
    let leader = server.log.raft_status().leader?;
    if leader == server.node {
        let nodes: Vec<NodeId> = server.state.read(|state| state.nodes.keys().copied().collect());
        return Some(
            nodes.into_iter().filter_map(|node| Some((node, server.leases.last_heartbeat(node)?))).collect(),
        );
    }
    let mut client = ClusterServiceClient::new(server.peers.channel(leader).await.ok()?);
    let listed = client.list_nodes(ListNodesRequest { stale: true }).await.ok()?.into_inner();
    // Ages are computed with the leader's clock, because this server's may differ by more than a few heartbeats.
    let leader_now_ms = listed.now_ms.unwrap_or(server.clock.wall().0);
    let now = server.clock.boot();
    let local = |seen_ms| BootMillis(now.0.saturating_sub(leader_now_ms.saturating_sub(seen_ms)));
    Some(listed.nodes.iter().filter_map(|node| Some((NodeId(node.id), local(node.last_seen_ms?)))).collect())
}

async fn probe(server: &Server, node: NodeId) -> Option<Reply> {
    if node == server.node {
        return Some(Reply { free_bytes: Some(server.disk.free_bytes()) });
    }
    let mut client = ClusterServiceClient::new(server.peers.channel(node).await.ok()?);
    match client.status(StatusRequest { members: false, digest: false, stale: true }).await {
        Ok(status) => {
            Some(Reply { free_bytes: status.into_inner().storage.map(|storage| storage.free_bytes) })
        }
        // A node that is not a server rejects the request, which counts as a response.
        Err(status) => status::is_remote(&status).then_some(Reply { free_bytes: None }),
    }
}
