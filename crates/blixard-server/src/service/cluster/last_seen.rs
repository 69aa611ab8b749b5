//! When each node's last heartbeat arrived. Heartbeats are not replicated, so a follower queries the leader.

use blixard_proto::v1::cluster_service_client::ClusterServiceClient;
use blixard_proto::v1::{ListNodesRequest, Node};
use blixard_types::NodeId;

use super::ClusterApi;
use super::status::in_time;

impl ClusterApi {
    /// Sets `last_seen_ms` where it is known. A `stale` request never waits for another server.
    pub(super) async fn add_last_seen(&self, nodes: &mut [Node], stale: bool) {
        let server = &self.server;
        match server.log.raft_status().leader {
            Some(leader) if leader == server.node => {
                let (wall, boot) = (server.clock.wall(), server.clock.boot());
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
                let known = listed.await.map(|response| response.nodes).unwrap_or_default();
                for node in nodes {
                    node.last_seen_ms =
                        known.iter().find(|one| one.id == node.id).and_then(|one| one.last_seen_ms);
                }
            }
            _ => {}
        }
    }
}
