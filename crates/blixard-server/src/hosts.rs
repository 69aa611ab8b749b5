//! Access to the console, guest, network, monitoring and data services of a node.

use blixard_api::v1::console_service_client::ConsoleServiceClient;
use blixard_api::v1::host_data_service_client::HostDataServiceClient;
use blixard_api::v1::host_file_service_client::HostFileServiceClient;
use blixard_api::v1::host_guest_service_client::HostGuestServiceClient;
use blixard_api::v1::host_monitoring_service_client::HostMonitoringServiceClient;
use blixard_api::v1::host_network_service_client::HostNetworkServiceClient;
use blixard_model::NodeId;
use futures_util::future::BoxFuture;
use tonic::Status;
use tonic::transport::Channel;

/// Connects to the console service of any node of the cluster.
pub trait ConsoleAccess: Send + Sync + 'static {
    /// Returns a client for `node`.
    fn of(&self, node: NodeId) -> BoxFuture<'_, Result<ConsoleServiceClient<Channel>, Status>>;

    /// Returns a client for the guest agents on `node`. By default there is none.
    fn guests_of(&self, _node: NodeId) -> BoxFuture<'_, Result<HostGuestServiceClient<Channel>, Status>> {
        Box::pin(std::future::ready(Err(Status::unimplemented("guest agents are not reachable"))))
    }

    /// Returns a client for the network checks of `node`. By default there is none.
    fn network_of(&self, _node: NodeId) -> BoxFuture<'_, Result<HostNetworkServiceClient<Channel>, Status>> {
        Box::pin(std::future::ready(Err(Status::unimplemented("network checks are not available"))))
    }

    /// Returns a client for the backups and exports of `node`. By default there is none.
    fn data_of(&self, _node: NodeId) -> BoxFuture<'_, Result<HostDataServiceClient<Channel>, Status>> {
        Box::pin(std::future::ready(Err(Status::unimplemented("backups and exports are not available"))))
    }

    /// Returns a client for the files in the copies that `node` reads. By default there is none.
    fn files_of(&self, _node: NodeId) -> BoxFuture<'_, Result<HostFileServiceClient<Channel>, Status>> {
        Box::pin(std::future::ready(Err(Status::unimplemented("files are not available"))))
    }

    /// Returns a client for the measurements of `node`. By default there is none.
    fn monitoring_of(
        &self,
        _node: NodeId,
    ) -> BoxFuture<'_, Result<HostMonitoringServiceClient<Channel>, Status>> {
        Box::pin(std::future::ready(Err(Status::unimplemented("measurements are not available"))))
    }
}
