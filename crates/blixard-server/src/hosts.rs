//! Access to the console, guest, network, monitoring and data services of a node.

use async_trait::async_trait;
use blixard_api::v1::console_service_client::ConsoleServiceClient;
use blixard_api::v1::host_data_service_client::HostDataServiceClient;
use blixard_api::v1::host_file_service_client::HostFileServiceClient;
use blixard_api::v1::host_guest_service_client::HostGuestServiceClient;
use blixard_api::v1::host_monitoring_service_client::HostMonitoringServiceClient;
use blixard_api::v1::host_network_service_client::HostNetworkServiceClient;
use blixard_model::NodeId;
use tonic::Status;
use tonic::transport::Channel;

/// Connects to the console service of any node of the cluster.
#[async_trait]
pub trait ConsoleAccess: Send + Sync + 'static {
    /// Returns a client for `node`.
    async fn of(&self, node: NodeId) -> Result<ConsoleServiceClient<Channel>, Status>;

    /// Returns a client for the guest agents on `node`. By default there is none.
    async fn guests_of(&self, _node: NodeId) -> Result<HostGuestServiceClient<Channel>, Status> {
        Err(Status::unimplemented("guest agents are not reachable"))
    }

    /// Returns a client for the network checks of `node`. By default there is none.
    async fn network_of(&self, _node: NodeId) -> Result<HostNetworkServiceClient<Channel>, Status> {
        Err(Status::unimplemented("network checks are not available"))
    }

    /// Returns a client for the backups and exports of `node`. By default there is none.
    async fn data_of(&self, _node: NodeId) -> Result<HostDataServiceClient<Channel>, Status> {
        Err(Status::unimplemented("backups and exports are not available"))
    }

    /// Returns a client for the files in the copies that `node` reads. By default there is none.
    async fn files_of(&self, _node: NodeId) -> Result<HostFileServiceClient<Channel>, Status> {
        Err(Status::unimplemented("files are not available"))
    }

    /// Returns a client for the measurements of `node`. By default there is none.
    async fn monitoring_of(&self, _node: NodeId) -> Result<HostMonitoringServiceClient<Channel>, Status> {
        Err(Status::unimplemented("measurements are not available"))
    }
}
