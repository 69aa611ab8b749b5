//! Connections to this node's own services over its Unix socket, so that a local host agent uses the same protocol as a
//! remote one.

use std::path::PathBuf;

use blixard_core::ports::BoxFuture;
use blixard_host::{AccessError, ServerAccess};
use blixard_proto::http2::SESSION_WINDOW_BYTES;
use blixard_proto::v1::console_service_client::ConsoleServiceClient;
use blixard_proto::v1::host_guest_service_client::HostGuestServiceClient;
use blixard_proto::v1::host_monitoring_service_client::HostMonitoringServiceClient;
use blixard_proto::v1::host_network_service_client::HostNetworkServiceClient;
use blixard_proto::v1::host_service_client::HostServiceClient;
use blixard_proto::v1::secret_peer_service_client::SecretPeerServiceClient;
use blixard_server::ConsoleAccess;
use blixard_types::NodeId;
use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tonic::Status;
use tonic::transport::{Channel, Endpoint, Error, Uri};

#[derive(Debug, Clone)]
pub(crate) struct LocalNode {
    pub(crate) node: NodeId,
    pub(crate) socket: PathBuf,
}

impl LocalNode {
    async fn channel(&self) -> Result<Channel, Error> {
        let socket = self.socket.clone();
        let connect = tower::service_fn(move |_: Uri| {
            let socket = socket.clone();
            async move { UnixStream::connect(socket).await.map(TokioIo::new) }
        });
        // The URI is a placeholder that the connector ignores.
        let endpoint = Endpoint::from_static("http://localhost");
        endpoint.initial_connection_window_size(SESSION_WINDOW_BYTES).connect_with_connector(connect).await
    }
}

impl ServerAccess for LocalNode {
    fn secrets(&self) -> BoxFuture<'_, Result<SecretPeerServiceClient<Channel>, AccessError>> {
        Box::pin(async {
            let channel = self.channel().await.map_err(|error| AccessError { reason: error.to_string() })?;
            Ok(SecretPeerServiceClient::new(channel))
        })
    }

    fn connect(&self) -> BoxFuture<'_, Result<HostServiceClient<Channel>, AccessError>> {
        Box::pin(async {
            let channel = self.channel().await.map_err(|error| AccessError { reason: error.to_string() })?;
            Ok(HostServiceClient::new(channel))
        })
    }
}

impl ConsoleAccess for LocalNode {
    fn of(&self, node: NodeId) -> BoxFuture<'_, Result<ConsoleServiceClient<Channel>, Status>> {
        Box::pin(async move {
            if node != self.node {
                return Err(Status::unavailable(format!(
                    "node {node} is not reachable over the local socket"
                )));
            }
            let channel = self.channel().await.map_err(|error| Status::unavailable(error.to_string()))?;
            Ok(ConsoleServiceClient::new(channel))
        })
    }

    fn guests_of(&self, _node: NodeId) -> BoxFuture<'_, Result<HostGuestServiceClient<Channel>, Status>> {
        Box::pin(async {
            let channel = self.channel().await.map_err(|error| Status::unavailable(error.to_string()))?;
            Ok(HostGuestServiceClient::new(channel))
        })
    }

    fn monitoring_of(
        &self,
        _node: NodeId,
    ) -> BoxFuture<'_, Result<HostMonitoringServiceClient<Channel>, Status>> {
        Box::pin(async {
            let channel = self.channel().await.map_err(|error| Status::unavailable(error.to_string()))?;
            Ok(HostMonitoringServiceClient::new(channel))
        })
    }

    fn network_of(&self, _node: NodeId) -> BoxFuture<'_, Result<HostNetworkServiceClient<Channel>, Status>> {
        Box::pin(async {
            let channel = self.channel().await.map_err(|error| Status::unavailable(error.to_string()))?;
            Ok(HostNetworkServiceClient::new(channel))
        })
    }
}
