//! Connections from the host agent to the leader and to closure servers, and from a server to other nodes.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use blixard_closure::{FetchLimits, PeerAccess};
use blixard_core::ports::BoxFuture;
use blixard_core::ports::consensus::SharedConsensus;
use blixard_host::{AccessError, ServerAccess};
use blixard_proto::v1::console_service_client::ConsoleServiceClient;
use blixard_proto::v1::host_guest_service_client::HostGuestServiceClient;
use blixard_proto::v1::host_monitoring_service_client::HostMonitoringServiceClient;
use blixard_proto::v1::host_network_service_client::HostNetworkServiceClient;
use blixard_proto::v1::host_service_client::HostServiceClient;
use blixard_proto::v1::secret_peer_service_client::SecretPeerServiceClient;
use blixard_server::{ConsoleAccess, PeerChannels, leader_other_than, succession};
use blixard_transport::mesh::Mesh;
use blixard_types::NodeId;
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use crate::net::local::LocalNode;

/// How long the host agent's connection attempt waits for a Raft leader to be elected. An election takes a third of a
/// second, and the caller times out after one second.
const LEADER_TIMEOUT: Duration = Duration::from_millis(800);

/// Connects to any node's services: over the local socket for this node, and over TLS for other nodes.
#[derive(Clone)]
pub(crate) struct ClusterAccess {
    pub(crate) local: LocalNode,
    pub(crate) log: SharedConsensus,
    pub(crate) mesh: Mesh,
}

impl ServerAccess for ClusterAccess {
    fn secrets(&self) -> BoxFuture<'_, Result<SecretPeerServiceClient<Channel>, AccessError>> {
        self.local.secrets()
    }

    /// Connects to the current leader. The connection is new and dedicated, because a late lease renewal kills this
    /// host's VMs.
    fn connect(&self) -> BoxFuture<'_, Result<HostServiceClient<Channel>, AccessError>> {
        Box::pin(async {
            match timeout(LEADER_TIMEOUT, leader_other_than(&*self.log, None)).await {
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
        let client = ConsoleServiceClient::new(self.mesh.dial_bulk(node));
        Box::pin(std::future::ready(Ok(client)))
    }

    fn guests_of(&self, node: NodeId) -> BoxFuture<'_, Result<HostGuestServiceClient<Channel>, Status>> {
        if node == self.local.node {
            return self.local.guests_of(node);
        }
        Box::pin(std::future::ready(Ok(HostGuestServiceClient::new(self.mesh.dial_bulk(node)))))
    }

    /// Uses the shared connection, because `top` polls every host.
    fn monitoring_of(
        &self,
        node: NodeId,
    ) -> BoxFuture<'_, Result<HostMonitoringServiceClient<Channel>, Status>> {
        if node == self.local.node {
            return self.local.monitoring_of(node);
        }
        Box::pin(std::future::ready(Ok(HostMonitoringServiceClient::new(self.mesh.channel_to(node)))))
    }

    fn network_of(&self, node: NodeId) -> BoxFuture<'_, Result<HostNetworkServiceClient<Channel>, Status>> {
        if node == self.local.node {
            return self.local.network_of(node);
        }
        Box::pin(std::future::ready(Ok(HostNetworkServiceClient::new(self.mesh.dial_bulk(node)))))
    }
}

/// gRPC channels for fetching Nix closures. They have their own connections, so that bulk data cannot delay heartbeats.
/// Their HTTP/2 flow control windows are as large as the memory limit allows.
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
        let dial = || self.mesh.dial_transfer(node, None, |endpoint| windowed(endpoint, self.window));
        channels.entry(node).or_insert_with(dial).clone()
    }
}

fn windowed(endpoint: Endpoint, window: u32) -> Endpoint {
    endpoint.initial_stream_window_size(window).initial_connection_window_size(window)
}

impl PeerAccess for ClosureAccess {
    fn channel(&self, node: NodeId) -> BoxFuture<'_, Result<Channel, String>> {
        let reached = if node == self.node {
            Err("a node cannot fetch from itself".to_owned())
        } else {
            Ok(self.channel_to(node))
        };
        Box::pin(std::future::ready(reached))
    }
}

/// Connects a server to its peers.
pub(crate) struct MeshChannels(pub(crate) Mesh);

impl PeerChannels for MeshChannels {
    fn channel(&self, node: NodeId) -> BoxFuture<'_, Result<Channel, Status>> {
        Box::pin(std::future::ready(Ok(self.0.channel_to(node))))
    }

    fn is_rejected(&self) -> bool {
        self.0.refused().is_some()
    }

    fn bulk_channel(&self, node: NodeId) -> BoxFuture<'_, Result<Channel, Status>> {
        Box::pin(std::future::ready(Ok(self.0.dial_bulk(node))))
    }
}

#[cfg(test)]
mod tests;
