//! Clients of the daemon's services.

use blixard_api::v1;

use super::Session;
use crate::connect::Channel;

/// Maximum size in bytes of a response from the daemon. In `vm list`, a VM with its spec and ten generations takes
/// about 10 KiB.
const RESPONSE_MAX: usize = 64 << 20;

macro_rules! clients {
    ($($name:ident: $module:ident::$client:ident,)*) => {
        impl Channel {$(
            pub(crate) fn $name(&self) -> v1::$module::$client<Self> {
                v1::$module::$client::new(self.clone()).max_decoding_message_size(RESPONSE_MAX)
            }
        )*}

        impl Session<'_> {$(
            pub(crate) fn $name(&self) -> v1::$module::$client<Channel> {
                self.channel.$name()
            }
        )*}
    };
}

clients! {
    access: access_service_client::AccessServiceClient,
    audit: audit_service_client::AuditServiceClient,
    backups: backup_service_client::BackupServiceClient,
    builds: build_service_client::BuildServiceClient,
    gitops: gitops_service_client::GitopsServiceClient,
    notifications: notification_service_client::NotificationServiceClient,
    cluster: cluster_service_client::ClusterServiceClient,
    deploy: deploy_service_client::DeployServiceClient,
    guests: guest_service_client::GuestServiceClient,
    deployments: deployment_service_client::DeploymentServiceClient,
    imports: volume_import_service_client::VolumeImportServiceClient,
    local: local_service_client::LocalServiceClient,
    monitoring: monitoring_service_client::MonitoringServiceClient,
    network: network_service_client::NetworkServiceClient,
    operations: operation_service_client::OperationServiceClient,
    volume_files: volume_file_service_client::VolumeFileServiceClient,
    snapshots: snapshot_service_client::SnapshotServiceClient,
    volume_backups: volume_backup_service_client::VolumeBackupServiceClient,
    placement: placement_service_client::PlacementServiceClient,
    secrets: secret_service_client::SecretServiceClient,
    stores: store_service_client::StoreServiceClient,
    tasks: task_service_client::TaskServiceClient,
    vms: vm_service_client::VmServiceClient,
    volumes: volume_service_client::VolumeServiceClient,
}
