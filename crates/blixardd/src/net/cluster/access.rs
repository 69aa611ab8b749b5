//! Connections from the host agent to the leader and to closure servers, and from a server to other nodes.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use blixard_api::http2::SESSION_WINDOW_BYTES;
use blixard_api::v1::console_service_client::ConsoleServiceClient;
use blixard_api::v1::host_data_service_client::HostDataServiceClient;
use blixard_api::v1::host_file_service_client::HostFileServiceClient;
use blixard_api::v1::host_guest_service_client::HostGuestServiceClient;
use blixard_api::v1::host_monitoring_service_client::HostMonitoringServiceClient;
use blixard_api::v1::host_network_service_client::HostNetworkServiceClient;
use blixard_api::v1::host_service_client::HostServiceClient;
use blixard_api::v1::operation_peer_service_client::OperationPeerServiceClient;
use blixard_api::v1::secret_peer_service_client::SecretPeerServiceClient;
use blixard_closure::{FetchLimits, PeerAccess};
use blixard_core::ports::consensus::SharedConsensus;
use blixard_host::{AccessError, ServerAccess};
use blixard_model::NodeId;
use blixard_server::{ConsoleAccess, PeerChannels, leader_other_than, succession};
use futures_util::TryFutureExt as _;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::UnixStream;
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::transport::mesh::Mesh;

/// How long the host agent's connection attempt waits for a Raft leader to be elected. An election takes a third of a
/// second, and the caller times out after one second.
const LEADER_TIMEOUT: Duration = Duration::from_millis(800);

/// Connects to any node's services: over TLS for other nodes, and over the Unix socket for this node, so that a local
/// host agent uses the same protocol as a remote one.
#[derive(Clone)]
pub(crate) struct ClusterAccess {
    pub(crate) node: NodeId,
    pub(crate) socket: PathBuf,
    pub(crate) log: SharedConsensus,
    pub(crate) mesh: Mesh,
}

impl ClusterAccess {
    async fn local_channel(&self) -> Result<Channel, AccessError> {
        let socket = self.socket.clone();
        let connect = tower::service_fn(move |_: Uri| {
            let socket = socket.clone();
            async move { UnixStream::connect(socket).await.map(TokioIo::new) }
        });
        // The URI is a placeholder that the connector ignores.
        let endpoint =
            Endpoint::from_static("http://localhost").initial_connection_window_size(SESSION_WINDOW_BYTES);
        let connected = endpoint.connect_with_connector(connect).await;
        connected.map_err(|error| AccessError { reason: error.to_string() })
    }

    /// A channel to any node. `dial` creates the channel to another node.
    async fn channel(&self, node: NodeId, dial: fn(&Mesh, NodeId) -> Channel) -> Result<Channel, Status> {
        if node != self.node {
            return Ok(dial(&self.mesh, node));
        }
        self.local_channel().await.map_err(|error| Status::unavailable(error.reason))
    }
}

#[async_trait]
impl ServerAccess for ClusterAccess {
    fn timeout(&self, nearby: Duration) -> Duration {
        self.mesh.timeout(nearby)
    }

    async fn operations(&self) -> Result<OperationPeerServiceClient<Channel>, Status> {
        self.channel(self.node, Mesh::channel_to).map_ok(OperationPeerServiceClient::new).await
    }

    async fn secrets(&self) -> Result<SecretPeerServiceClient<Channel>, AccessError> {
        self.local_channel().map_ok(SecretPeerServiceClient::new).await
    }

    /// Connects to the current leader. The connection is new and dedicated, because a late lease renewal kills this
    /// host's VMs.
    async fn connect(&self) -> Result<HostServiceClient<Channel>, AccessError> {
        match timeout(LEADER_TIMEOUT, leader_other_than(&*self.log, None)).await {
            Ok(leader) if leader == self.node => self.local_channel().await.map(HostServiceClient::new),
            Ok(leader) => Ok(HostServiceClient::new(self.mesh.dial(leader, None))),
            Err(_) => {
                let reason = self.mesh.refused().unwrap_or("no leader is known").to_owned();
                Err(AccessError { reason })
            }
        }
    }

    async fn moved(&self) {
        succession(&*self.log).await;
    }
}

#[async_trait]
impl ConsoleAccess for ClusterAccess {
    async fn of(&self, node: NodeId) -> Result<ConsoleServiceClient<Channel>, Status> {
        self.channel(node, Mesh::dial_bulk).map_ok(ConsoleServiceClient::new).await
    }

    async fn files_of(&self, node: NodeId) -> Result<HostFileServiceClient<Channel>, Status> {
        self.channel(node, Mesh::dial_bulk).map_ok(HostFileServiceClient::new).await
    }

    async fn data_of(&self, node: NodeId) -> Result<HostDataServiceClient<Channel>, Status> {
        self.channel(node, Mesh::dial_bulk).map_ok(HostDataServiceClient::new).await
    }

    async fn guests_of(&self, node: NodeId) -> Result<HostGuestServiceClient<Channel>, Status> {
        self.channel(node, Mesh::dial_bulk).map_ok(HostGuestServiceClient::new).await
    }

    /// Uses the shared connection, because `top` polls every host.
    async fn monitoring_of(&self, node: NodeId) -> Result<HostMonitoringServiceClient<Channel>, Status> {
        self.channel(node, Mesh::channel_to).map_ok(HostMonitoringServiceClient::new).await
    }

    async fn network_of(&self, node: NodeId) -> Result<HostNetworkServiceClient<Channel>, Status> {
        self.channel(node, Mesh::dial_bulk).map_ok(HostNetworkServiceClient::new).await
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
}

#[async_trait]
impl PeerAccess for ClosureAccess {
    async fn channel(&self, node: NodeId) -> Result<Channel, String> {
        if node == self.node {
            return Err("a node cannot fetch from itself".to_owned());
        }
        let windowed = |endpoint: Endpoint| {
            endpoint.initial_stream_window_size(self.window).initial_connection_window_size(self.window)
        };
        let dial = || self.mesh.dial_transfer(node, None, windowed);
        Ok(self.channels.lock().entry(node).or_insert_with(dial).clone())
    }
}

/// Connects a server to its peers.
pub(crate) struct MeshChannels(pub(crate) Mesh);

#[async_trait]
impl PeerChannels for MeshChannels {
    fn timeout(&self, nearby: Duration) -> Duration {
        self.0.timeout(nearby)
    }

    async fn channel(&self, node: NodeId) -> Result<Channel, Status> {
        Ok(self.0.channel_to(node))
    }

    async fn unverified_channel(&self, node: NodeId) -> Result<Channel, Status> {
        Ok(self.0.dial_unverified(node))
    }

    fn is_rejected(&self) -> bool {
        self.0.refused().is_some()
    }

    async fn bulk_channel(&self, node: NodeId) -> Result<Channel, Status> {
        Ok(self.0.dial_bulk(node))
    }
}

#[cfg(test)]
mod tests;
