//! When each node's last heartbeat arrived. Heartbeats are not replicated, so a follower queries the leader.

use blixard_api::v1::cluster_service_client::ClusterServiceClient;
use blixard_api::v1::{ListNodesRequest, Node};
use blixard_model::NodeId;

use super::ClusterApi;
use super::status::in_time;

impl ClusterApi {
    /// Sets `last_seen_ms` for each node whose last heartbeat is known. A `stale` request never waits for another
    /// server.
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use blixard_api::v1::cluster_service_server::ClusterServiceServer;
    use tokio_stream::wrappers::TcpListenerStream;
    use tonic::Status;
    use tonic::transport::{Channel, Endpoint};

    use super::*;
    use crate::fencing::leader::tests::bench::{Bench, HOST, OPEN};
    use crate::{PeerChannels, Server};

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
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = Endpoint::from_shared(format!("http://{}", listener.local_addr().unwrap())).unwrap();
        let service = ClusterServiceServer::new(ClusterApi { server: leader.server.clone() });
        let serve = tonic::transport::Server::builder().add_service(service);
        let mut serving = tokio::task::JoinSet::new();
        serving.spawn(serve.serve_with_incoming(TcpListenerStream::new(listener)));

        let follower = Bench::elected(None);
        follower.log.led_by(Some(LEADER), 2).await;
        let server = Server { peers: Arc::new(Leader(endpoint.connect_lazy())), ..follower.server.clone() };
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
