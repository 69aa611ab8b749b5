//! Clients of the daemon's services.

use blixard_proto::v1::access_service_client::AccessServiceClient;
use blixard_proto::v1::audit_service_client::AuditServiceClient;
use blixard_proto::v1::cluster_service_client::ClusterServiceClient;
use blixard_proto::v1::deploy_service_client::DeployServiceClient;
use blixard_proto::v1::deployment_service_client::DeploymentServiceClient;
use blixard_proto::v1::guest_service_client::GuestServiceClient;
use blixard_proto::v1::local_service_client::LocalServiceClient;
use blixard_proto::v1::network_service_client::NetworkServiceClient;
use blixard_proto::v1::placement_service_client::PlacementServiceClient;
use blixard_proto::v1::secret_service_client::SecretServiceClient;
use blixard_proto::v1::store_service_client::StoreServiceClient;
use blixard_proto::v1::task_service_client::TaskServiceClient;
use blixard_proto::v1::vm_service_client::VmServiceClient;
use blixard_proto::v1::volume_import_service_client::VolumeImportServiceClient;
use blixard_proto::v1::volume_service_client::VolumeServiceClient;

use super::Session;
use crate::connect::Channel;

/// Maximum size in bytes of a response from the daemon. In `vm list`, a VM with its spec and ten generations takes
/// about 10 KiB.
pub(super) const RESPONSE_MAX: usize = 64 << 20;

impl Session<'_, '_> {
    pub(super) fn access(&self) -> AccessServiceClient<Channel> {
        AccessServiceClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_MAX)
    }

    pub(super) fn audit(&self) -> AuditServiceClient<Channel> {
        AuditServiceClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_MAX)
    }

    pub(super) fn cluster(&self) -> ClusterServiceClient<Channel> {
        ClusterServiceClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_MAX)
    }

    pub(super) fn deployments(&self) -> DeployServiceClient<Channel> {
        DeployServiceClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_MAX)
    }

    pub(super) fn guests(&self) -> GuestServiceClient<Channel> {
        GuestServiceClient::new(self.channel.clone())
    }

    pub(super) fn history(&self) -> DeploymentServiceClient<Channel> {
        DeploymentServiceClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_MAX)
    }

    pub(super) fn imports(&self) -> VolumeImportServiceClient<Channel> {
        VolumeImportServiceClient::new(self.channel.clone())
    }

    pub(super) fn local(&self) -> LocalServiceClient<Channel> {
        LocalServiceClient::new(self.channel.clone())
    }

    pub(super) fn network(&self) -> NetworkServiceClient<Channel> {
        NetworkServiceClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_MAX)
    }

    pub(super) fn placement(&self) -> PlacementServiceClient<Channel> {
        PlacementServiceClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_MAX)
    }

    pub(super) fn secrets(&self) -> SecretServiceClient<Channel> {
        SecretServiceClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_MAX)
    }

    pub(super) fn stores(&self) -> StoreServiceClient<Channel> {
        StoreServiceClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_MAX)
    }

    pub(super) fn tasks(&self) -> TaskServiceClient<Channel> {
        TaskServiceClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_MAX)
    }

    pub(super) fn vms(&self) -> VmServiceClient<Channel> {
        VmServiceClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_MAX)
    }

    pub(super) fn volumes(&self) -> VolumeServiceClient<Channel> {
        VolumeServiceClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_MAX)
    }
}
