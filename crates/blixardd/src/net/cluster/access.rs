//! Connections from the host agent to the leader and to closure servers, and from a server to other nodes.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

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
use blixard_core::ports::BoxFuture;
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
        endpoint
            .connect_with_connector(connect)
            .await
            .map_err(|error| AccessError { reason: error.to_string() })
    }

    /// A channel to any node. `dial` creates the channel to another node.
    async fn channel(&self, node: NodeId, dial: fn(&Mesh, NodeId) -> Channel) -> Result<Channel, Status> {
        if node != self.node {
            return Ok(dial(&self.mesh, node));
        }
        self.local_channel().await.map_err(|error| Status::unavailable(error.reason))
    }
}

impl ServerAccess for ClusterAccess {
    fn timeout(&self, nearby: Duration) -> Duration {
        self.mesh.timeout(nearby)
    }

    fn operations(&self) -> BoxFuture<'_, Result<OperationPeerServiceClient<Channel>, Status>> {
        Box::pin(self.channel(self.node, Mesh::channel_to).map_ok(OperationPeerServiceClient::new))
    }

    fn secrets(&self) -> BoxFuture<'_, Result<SecretPeerServiceClient<Channel>, AccessError>> {
        Box::pin(self.local_channel().map_ok(SecretPeerServiceClient::new))
    }

    /// Connects to the current leader. The connection is new and dedicated, because a late lease renewal kills this
    /// host's VMs.
    fn connect(&self) -> BoxFuture<'_, Result<HostServiceClient<Channel>, AccessError>> {
        Box::pin(async {
            match timeout(LEADER_TIMEOUT, leader_other_than(&*self.log, None)).await {
                Ok(leader) if leader == self.node => self.local_channel().await.map(HostServiceClient::new),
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
        Box::pin(self.channel(node, Mesh::dial_bulk).map_ok(ConsoleServiceClient::new))
    }

    fn files_of(&self, node: NodeId) -> BoxFuture<'_, Result<HostFileServiceClient<Channel>, Status>> {
        Box::pin(self.channel(node, Mesh::dial_bulk).map_ok(HostFileServiceClient::new))
    }

    fn data_of(&self, node: NodeId) -> BoxFuture<'_, Result<HostDataServiceClient<Channel>, Status>> {
        Box::pin(self.channel(node, Mesh::dial_bulk).map_ok(HostDataServiceClient::new))
    }

    fn guests_of(&self, node: NodeId) -> BoxFuture<'_, Result<HostGuestServiceClient<Channel>, Status>> {
        Box::pin(self.channel(node, Mesh::dial_bulk).map_ok(HostGuestServiceClient::new))
    }

    /// Uses the shared connection, because `top` polls every host.
    fn monitoring_of(
        &self,
        node: NodeId,
    ) -> BoxFuture<'_, Result<HostMonitoringServiceClient<Channel>, Status>> {
        Box::pin(self.channel(node, Mesh::channel_to).map_ok(HostMonitoringServiceClient::new))
    }

    fn network_of(&self, node: NodeId) -> BoxFuture<'_, Result<HostNetworkServiceClient<Channel>, Status>> {
        Box::pin(self.channel(node, Mesh::dial_bulk).map_ok(HostNetworkServiceClient::new))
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
        let mut channels = self.channels.lock();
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
    fn timeout(&self, nearby: Duration) -> Duration {
        self.0.timeout(nearby)
    }

    fn channel(&self, node: NodeId) -> BoxFuture<'_, Result<Channel, Status>> {
        Box::pin(std::future::ready(Ok(self.0.channel_to(node))))
    }

    fn unverified_channel(&self, node: NodeId) -> BoxFuture<'_, Result<Channel, Status>> {
        Box::pin(std::future::ready(Ok(self.0.dial_unverified(node))))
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
