//! The status of this server and of the other Raft members.

use std::time::Duration;

use blixard_api::v1::cluster_service_client::ClusterServiceClient;
use blixard_api::v1::{
    ListNodesRequest, MemberReport, MemberStatus, Node, StatusRequest, StatusResponse, StorageUse,
};
use blixard_core::model::{ClusterState, HealthStatus, Phase, Preemption, Run};
use blixard_core::ports::members::Member;
use blixard_model::{LogPosition, NodeId};
use futures_util::future::join_all;
use tonic::{Code, Response, Status};

use super::{ClusterApi, shown_role};
use crate::{Caller, Server, status};

/// Timeout for another server's status response, and for confirming with a quorum that the local state is current.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

const REMOVED: &str = "this node was removed from the cluster; to join again, stop blixardd, move its data directory \
     away, and use a new join token";

impl ClusterApi {
    pub(super) async fn status_of(&self, request: StatusRequest) -> StatusResponse {
        let stale = if request.stale { None } else { self.may_be_behind().await };
        let mut response =
            StatusResponse { stale: stale.unwrap_or_default(), ..self.local_status(request.digest).await };
        if self.is_removed(!response.stale.is_empty()) {
            (response.removed, response.stale) = (true, REMOVED.to_owned());
        }
        if request.members {
            response.members = self.members(&response, request.digest).await;
        }
        response
    }

    /// Whether this server has been removed from the cluster. A server that was disconnected never applies its own
    /// removal, so a rejection of its certificate counts too.
    fn is_removed(&self, is_stale: bool) -> bool {
        let here = self.server.node;
        let applied =
            self.server.state.read(|state| state.registry.removed.iter().any(|removed| removed.node == here));
        applied || (is_stale && self.server.peers.is_rejected())
    }

    /// Returns why this server's state may be stale, or `None` if it is current.
    async fn may_be_behind(&self) -> Option<String> {
        match tokio::time::timeout(STATUS_TIMEOUT, self.server.linearize()).await {
            Ok(Ok(())) => None,
            Ok(Err(status)) => Some(status::first_line(&status)),
            // A leader exists, so this server may just be catching up with the Raft log instead of lacking a quorum.
            Err(_) if self.server.log.raft_status().leader.is_some() => Some(format!(
                "could not confirm within {} s that the state is current",
                STATUS_TIMEOUT.as_secs()
            )),
            Err(_) => Some("no quorum: the cluster has no leader".to_owned()),
        }
    }

    async fn local_status(&self, digest: bool) -> StatusResponse {
        let Server { node, version, state: state_store, log, .. } = &self.server;
        let raft_status = log.raft_status();
        let index = |position: Option<LogPosition>| position.map(|position| position.index);
        let name = |state: &ClusterState, node: NodeId| {
            state.nodes.get(&node).map_or_default(|node| node.name.to_string())
        };
        let mut response = state_store.read(|state| StatusResponse {
            cluster_id: state.identity.map_or_default(|identity| identity.cluster.to_string()),
            incarnation: state.incarnation().0,
            node: node.0,
            node_name: name(state, *node),
            version: (*version).to_owned(),
            term: raft_status.term,
            leader: raft_status.leader.map(|leader| leader.0),
            leader_name: raft_status.leader.map_or_default(|leader| name(state, leader)),
            voters: raft_status.voters.iter().map(|voter| voter.0).collect(),
            voter_names: raft_status.voters.iter().map(|voter| name(state, *voter)).collect(),
            last_log_index: index(raft_status.last_log).unwrap_or_default(),
            applied_index: index(raft_status.applied).unwrap_or_default(),
            snapshot_index: index(raft_status.snapshot),
            vms: state.vms.len() as u64,
            vms_healthy: count_vms(state, &Caller::unrestricted()).1,
            nodes: state.nodes.len() as u64,
            authority: state.registry.authority.map_or_default(|hash| hash.0.to_vec().into()),
            failover: Some(crate::fencing::service::failover::view(state)),
            preemption: Some(state.preemption == Preemption::On),
            ..StatusResponse::default()
        });
        if digest {
            let (applied, digest) = state_store.digest_now();
            response.applied_index = response.applied_index.max(applied.0);
            response.digest = digest.0.to_vec().into();
        }
        response.storage = self.storage().await;
        response
    }

    async fn storage(&self) -> Option<StorageUse> {
        let used = self.server.membership.storage().await.ok()?;
        Some(StorageUse {
            log_bytes: used.log_bytes,
            checkpoint_bytes: used.checkpoint_bytes,
            log_entries: used.log_entries,
            free_bytes: self.server.disk.free_bytes(),
        })
    }

    /// The status of every Raft member. Queries the other members.
    async fn members(&self, local_status: &StatusResponse, digest: bool) -> Vec<MemberStatus> {
        let raft_status = self.server.log.raft_status();
        let reports = raft_status.members.iter().map(|member| async {
            let answer = if member.node == self.server.node {
                Ok(local_status.clone())
            } else {
                self.ask(member.node, digest).await
            };
            let (report, unreachable) = match answer {
                Ok(answer) => (Some(report(answer)), String::new()),
                Err(status) => (None, status::first_line(&status)),
            };
            let (name, address) = self.name_and_address(member);
            MemberStatus {
                node: member.node.0,
                name,
                address,
                role: shown_role(&raft_status.members, member.node).map_or_default(Into::into),
                report,
                unreachable,
            }
        });
        join_all(reports).await
    }

    /// A Raft member's name and address. Prefers the cluster state to the Raft membership, which has neither value for
    /// the first server until another one joins.
    fn name_and_address(&self, member: &Member) -> (String, String) {
        let (name, address) = self.server.state.read(|state| {
            let node = state.nodes.get(&member.node);
            (node.map(|node| node.name.to_string()), node.and_then(|node| node.address.clone()))
        });
        let configured = if member.node == self.server.node { self.server.address.clone() } else { None };
        let address = address.or(configured).map(|address| address.to_string());
        (name.unwrap_or_else(|| member.name.clone()), address.unwrap_or_else(|| member.address.clone()))
    }

    /// Whether a node's daemon responds.
    pub(super) async fn responds(&self, node: NodeId) -> bool {
        // A node that is not a server responds with `Unimplemented`.
        let is_response = |status: &Status| status.code() == Code::Unimplemented;
        node == self.server.node
            || self.ask(node, false).await.map_or_else(|status| is_response(&status), |_| true)
    }

    async fn ask(&self, node: NodeId, digest: bool) -> Result<StatusResponse, Status> {
        in_time(async {
            let channel = self.server.peers.channel(node).await?;
            let request = StatusRequest { members: false, digest, stale: true };
            ClusterServiceClient::new(channel).status(request).await
        })
        .await
    }

    /// Sets `last_seen_ms` for each node whose last heartbeat is known. Heartbeats are not replicated, so a follower
    /// queries the leader. A `stale` request never waits for another server.
    pub(super) async fn add_last_seen(&self, nodes: &mut [Node], stale: bool) {
        let server = &self.server;
        match server.log.raft_status().leader {
            Some(leader) if leader == server.node => {
                let wall = server.clock.wall();
                let boot = server.clock.boot();
                for node in nodes {
                    let received = server.leases.last_heartbeat(NodeId(node.id));
                    node.last_seen_ms = received.map(|at| wall.0.saturating_sub(boot.since(at)));
                }
            }
            Some(leader) if !stale => {
                let listed = in_time(async {
                    let channel = server.peers.channel(leader).await?;
                    ClusterServiceClient::new(channel).list_nodes(ListNodesRequest { stale: true }).await
                });
                let known = listed.await.map_or_default(|response| response.nodes);
                for node in nodes {
                    node.last_seen_ms =
                        known.iter().find(|entry| entry.id == node.id).and_then(|entry| entry.last_seen_ms);
                }
            }
            _ => {}
        }
    }
}

/// The number of VMs in the caller's tenants, and how many of them are healthy.
pub(super) fn count_vms(state: &ClusterState, caller: &Caller) -> (u64, u64) {
    let visible = state.vms.iter().filter(|(id, _)| caller.has_role_in(id.tenant()));
    visible.fold((0, 0), |(all, healthy), (_, vm)| {
        let passes_checks =
            matches!(vm.run, Run::Placed { phase: Phase::Running { health: HealthStatus::Healthy, .. }, .. });
        (all + 1, healthy + u64::from(passes_checks && state.may_run_on_lost_host(vm).is_none()))
    })
}

/// Applies `STATUS_TIMEOUT` to a call to another server.
pub(super) async fn in_time<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
    match tokio::time::timeout(STATUS_TIMEOUT, call).await {
        Ok(answer) => answer.map(Response::into_inner),
        Err(_) => {
            Err(Status::deadline_exceeded(format!("no response within {} s", STATUS_TIMEOUT.as_secs())))
        }
    }
}

fn report(status: StatusResponse) -> MemberReport {
    MemberReport {
        version: status.version,
        term: status.term,
        last_log_index: status.last_log_index,
        applied_index: status.applied_index,
        snapshot_index: status.snapshot_index,
        storage: status.storage,
        digest: status.digest,
        leader: status.leader,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use blixard_api::v1::cluster_service_server::ClusterServiceServer;
    use tonic::service::Routes;
    use tonic::transport::Channel;

    use super::*;
    use crate::PeerChannels;
    use crate::fencing::leader::tests::bench::{Bench, HOST, OPEN};
    use crate::tests::serve;

    #[tokio::test(start_paused = true)]
    async fn partitioned_server_returns_status_marked_stale() {
        let bench = Bench::elected(None);
        let api = ClusterApi { server: bench.server.clone() };
        let status = api.status_of(StatusRequest::default()).await;
        assert_eq!((status.nodes, status.stale.is_empty()), (3, false));
        let asked_by_another = StatusRequest { stale: true, ..StatusRequest::default() };
        assert_eq!(api.status_of(asked_by_another).await.stale, "");
    }

    #[tokio::test(start_paused = true)]
    async fn stale_reason_depends_on_known_leader() {
        let bench = Bench::elected(None);
        let api = ClusterApi { server: bench.server.clone() };
        let status = api.status_of(StatusRequest::default()).await;
        assert_eq!(status.leader, Some(1));
        assert_eq!(status.stale, "could not confirm within 2 s that the state is current");
        bench.log.led_by(None, 2).await;
        let status = api.status_of(StatusRequest::default()).await;
        assert_eq!(status.stale, "no quorum: the cluster has no leader");
    }

    #[tokio::test(start_paused = true)]
    async fn first_server_has_name_and_address() {
        let bench = Bench::elected(None);
        let server = Server { address: Some("n1:7440".parse().unwrap()), ..bench.server.clone() };
        let role = blixard_core::ports::members::MemberRole::Voter;
        let member = Member { node: server.node, name: String::new(), address: String::new(), role };
        assert_eq!(ClusterApi { server }.name_and_address(&member), ("n1".to_owned(), "n1:7440".to_owned()));
    }

    struct Rejecting;

    #[async_trait::async_trait]
    impl PeerChannels for Rejecting {
        async fn channel(&self, _: NodeId) -> Result<Channel, Status> {
            Err(Status::unavailable("rejected"))
        }

        fn is_rejected(&self) -> bool {
            true
        }
    }

    #[tokio::test(start_paused = true)]
    async fn rejected_server_reports_its_removal() {
        let bench = Bench::elected(None);
        let server = Server { peers: Arc::new(Rejecting), ..bench.server.clone() };
        let status = ClusterApi { server }.status_of(StatusRequest::default()).await;
        assert_eq!((status.removed, status.stale.as_str(), status.preemption), (true, REMOVED, Some(false)));
    }

    const LEADER: u64 = 7;

    struct Leader(Channel);

    #[async_trait::async_trait]
    impl PeerChannels for Leader {
        async fn channel(&self, node: NodeId) -> Result<Channel, Status> {
            assert_eq!(node, NodeId(LEADER));
            Ok(self.0.clone())
        }
    }

    /// Whether `OPEN` and `HOST` have a last-seen time.
    async fn seen(server: &Server, stale: bool) -> [bool; 2] {
        let mut nodes = [OPEN, HOST].map(|id| Node { id, ..Node::default() });
        ClusterApi { server: server.clone() }.add_last_seen(&mut nodes, stale).await;
        nodes.map(|node| node.last_seen_ms.is_some())
    }

    #[tokio::test]
    async fn follower_gets_last_seen_from_leader() {
        let leader = Bench::elected(None);
        let _pending = leader.ask(HOST).await;
        let service = ClusterServiceServer::new(ClusterApi { server: leader.server.clone() });
        let (channel, _serving) = serve(Routes::new(service)).await;

        let follower = Bench::elected(None);
        follower.log.led_by(Some(LEADER), 2).await;
        let server = Server { peers: Arc::new(Leader(channel)), ..follower.server.clone() };
        assert_eq!(seen(&server, false).await, [false, true]);
        assert_eq!(seen(&server, true).await, [false, false], "a stale read must not query the leader");
    }

    #[tokio::test(start_paused = true)]
    async fn former_leader_does_not_show_old_heartbeats() {
        let bench = Bench::leading().await;
        let _pending = bench.ask(HOST).await;
        for leader in [Some(LEADER), None] {
            bench.log.led_by(leader, 2).await;
            assert_eq!(seen(&bench.server, false).await, [false, false], "{leader:?}");
        }
    }
}
