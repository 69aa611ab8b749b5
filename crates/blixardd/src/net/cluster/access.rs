//! The way of this node's own host agent to the leader and to closures, and of the API to consoles on any node.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use blixard_closure::{FetchLimits, PeerAccess};
use blixard_core::ports::BoxFuture;
use blixard_core::ports::consensus::SharedConsensus;
use blixard_host::{AccessError, ServerAccess};
use blixard_proto::v1::console_service_client::ConsoleServiceClient;
use blixard_proto::v1::host_service_client::HostServiceClient;
use blixard_server::{ConsoleAccess, leader_but, succession};
use blixard_types::NodeId;
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use super::Mesh;
use crate::net::local::LocalNode;

/// How long a leader is waited for: an election takes a third of a second, and who asks gives up after a second.
const ELECTED_WITHIN: Duration = Duration::from_millis(800);

/// Local calls by the socket, others over TLS.
#[derive(Clone)]
pub(crate) struct ClusterAccess {
    pub(crate) local: LocalNode,
    pub(crate) log: SharedConsensus,
    pub(crate) mesh: Mesh,
}

impl ServerAccess for ClusterAccess {
    /// Grants are the leader's. It is asked anew each time, so that a lost leader is followed; over a new connection, which
    /// nothing else fills, because a grant that is late costs this host its guests.
    fn connect(&self) -> BoxFuture<'_, Result<HostServiceClient<Channel>, AccessError>> {
        Box::pin(async {
            match timeout(ELECTED_WITHIN, leader_but(&*self.log, None)).await {
                Ok(leader) if leader == self.local.node => self.local.connect().await,
                Ok(leader) => Ok(HostServiceClient::new(self.mesh.dial(leader, None))),
                Err(_) => {
                    let reason = self.mesh.refused().unwrap_or("no leader is known").to_owned();
                    Err(AccessError { reason })
                }
            }
        })
    }

    fn moved(&self) -> BoxFuture<'_, ()> {
        Box::pin(succession(&*self.log))
    }
}

impl ConsoleAccess for ClusterAccess {
    fn of(&self, node: NodeId) -> BoxFuture<'_, Result<ConsoleServiceClient<Channel>, Status>> {
        if node == self.local.node {
            return self.local.of(node);
        }
        let client = ConsoleServiceClient::new(self.mesh.apart(node));
        Box::pin(std::future::ready(Ok(client)))
    }
}

/// The way to the closures of other nodes: connections of their own, so that bulk holds up nothing else,
/// least of all a heartbeat, and as wide as the memory for them allows.
pub(crate) struct ClosureAccess {
    node: NodeId,
    mesh: Mesh,
    window: u32,
    channels: Mutex<BTreeMap<NodeId, Channel>>,
}

impl ClosureAccess {
    pub(crate) fn new(node: NodeId, mesh: Mesh, limits: FetchLimits) -> Self {
        Self { node, mesh, window: limits.window(), channels: Mutex::default() }
    }

    fn channel_to(&self, node: NodeId) -> Channel {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        let dial = || self.mesh.dial_with(node, None, |endpoint| windowed(endpoint, self.window));
        channels.entry(node).or_insert_with(dial).clone()
    }
}

fn windowed(endpoint: Endpoint, window: u32) -> Endpoint {
    endpoint.initial_stream_window_size(window).initial_connection_window_size(window)
}

impl PeerAccess for ClosureAccess {
    fn channel(&self, node: NodeId) -> BoxFuture<'_, Result<Channel, String>> {
        let reached = if node == self.node {
            Err("this node has no more than its store".to_owned())
        } else {
            Ok(self.channel_to(node))
        };
        Box::pin(std::future::ready(reached))
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::sync::Arc;

    use blixard_core::ports::BoxStream;
    use blixard_core::ports::consensus::{Applied, Consensus, LinearizeError, ProposeError, RaftStatus};
    use blixard_types::LogPosition;
    use futures_util::{StreamExt as _, poll};
    use tokio::sync::watch;
    use tokio_stream::wrappers::WatchStream;

    use super::*;

    /// The log of a server that only hears who leads.
    struct Hears(watch::Receiver<Option<NodeId>>);

    fn raft_status(leader: Option<NodeId>) -> RaftStatus {
        RaftStatus { node: NodeId(2), leader, ..RaftStatus::default() }
    }

    impl Consensus for Hears {
        fn propose(&self, _: Vec<u8>) -> BoxFuture<'_, Result<Applied, ProposeError>> {
            Box::pin(std::future::pending())
        }

        fn linearize(&self) -> BoxFuture<'_, Result<LogPosition, LinearizeError>> {
            Box::pin(std::future::pending())
        }

        fn linearize_by_lease(&self) -> BoxFuture<'_, Result<LogPosition, LinearizeError>> {
            self.linearize()
        }

        fn raft_status(&self) -> RaftStatus {
            raft_status(*self.0.borrow())
        }

        fn standings(&self) -> BoxStream<'static, RaftStatus> {
            Box::pin(WatchStream::new(self.0.clone()).map(raft_status))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_host_goes_to_the_next_leader_as_soon_as_there_is_one() {
        let (leader, hears) = watch::channel(None);
        let (_, tls) = watch::channel(None);
        let mesh = Mesh::new(tls, Arc::new(|_| None));
        let local = LocalNode { node: NodeId(2), socket: PathBuf::new() };
        let access = ClusterAccess { local, log: Arc::new(Hears(hears)), mesh };
        let Err(nobody) = access.connect().await else { panic!("nobody leads") };
        assert_eq!(nobody.reason, "no leader is known");

        let mut moved = access.moved();
        let (elected, ()) = tokio::join!(access.connect(), async {
            leader.send_replace(Some(NodeId(1)));
        });
        assert!(elected.is_ok());
        assert!(poll!(&mut moved).is_pending(), "the winner of the election is the one that was waited for");
        leader.send_replace(None);
        leader.send_replace(Some(NodeId(3)));
        moved.await;
    }
}
