//! Joins the gRPC services of all subjects. Handlers decode a request, query or propose, and map the result.

mod bounded;

use std::fmt::Display;
use std::pin::Pin;
use std::str::FromStr;
use std::sync::Arc;

use blixard_api::v1::access_service_server::AccessServiceServer;
use blixard_api::v1::audit_peer_service_server::AuditPeerServiceServer;
use blixard_api::v1::audit_service_server::AuditServiceServer;
use blixard_api::v1::build_service_server::BuildServiceServer;
use blixard_api::v1::cluster_service_server::ClusterServiceServer;
use blixard_api::v1::deploy_service_server::DeployServiceServer;
use blixard_api::v1::deployment_service_server::DeploymentServiceServer;
use blixard_api::v1::gitops_peer_service_server::GitopsPeerServiceServer;
use blixard_api::v1::gitops_service_server::GitopsServiceServer;
use blixard_api::v1::guest_service_server::GuestServiceServer;
use blixard_api::v1::host_service_server::HostServiceServer;
use blixard_api::v1::join_service_server::JoinServiceServer;
use blixard_api::v1::monitoring_service_server::MonitoringServiceServer;
use blixard_api::v1::network_service_server::NetworkServiceServer;
use blixard_api::v1::operation_peer_service_server::OperationPeerServiceServer;
use blixard_api::v1::operation_service_server::OperationServiceServer;
use blixard_api::v1::peer_service_server::PeerServiceServer;
use blixard_api::v1::placement_service_server::PlacementServiceServer;
use blixard_api::v1::secret_peer_service_server::SecretPeerServiceServer;
use blixard_api::v1::secret_service_server::SecretServiceServer;
use blixard_api::v1::snapshot_service_server::SnapshotServiceServer;
use blixard_api::v1::store_service_server::StoreServiceServer;
use blixard_api::v1::task_service_server::TaskServiceServer;
use blixard_api::v1::vm_service_server::VmServiceServer;
use blixard_api::v1::volume_backup_service_server::VolumeBackupServiceServer;
use blixard_api::v1::volume_file_service_server::VolumeFileServiceServer;
use blixard_api::v1::volume_service_server::VolumeServiceServer;
use blixard_model::NodeAddress;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

use crate::audit::service::AuditApi;
use crate::hosts::ConsoleAccess;
use crate::roots::BuildsInFlight;
use crate::{
    Server, access, cluster, data, deploy, fencing, gitops, monitor, network, rollout, scheduler, secret,
    task, vm,
};

pub use crate::deploy::service::store::{StoreApi, host_store_service, store_service};
pub use crate::notify::service::{NotificationService, notification_service};
pub use bounded::Bounded;

/// The result of a gRPC handler.
pub(crate) type Reply<T> = Result<Response<T>, Status>;

/// The stream of responses of a streaming gRPC method.
pub(crate) type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The gRPC services of one server. `host` and `join` need no [`Bounded`] wrapper to shorten their errors, which
/// contain only validated names.
#[derive(Clone)]
pub struct Services {
    /// Knows no TLS listener. A server that has one uses [`access_service`] instead.
    pub access: Bounded<AccessServiceServer<access::service::AccessApi>>,
    pub audit: Bounded<AuditServiceServer<AuditApi>>,
    /// The gRPC service from which other servers copy the audit log.
    pub audit_peer: Bounded<AuditPeerServiceServer<AuditApi>>,
    pub build: Bounded<BuildServiceServer<deploy::service::build::BuildApi>>,
    pub cluster: Bounded<ClusterServiceServer<cluster::service::ClusterApi>>,
    pub deploy: Bounded<DeployServiceServer<deploy::service::DeployApi>>,
    pub deployment: Bounded<DeploymentServiceServer<rollout::service::DeploymentApi>>,
    pub gitops: Bounded<GitopsServiceServer<gitops::service::GitopsApi>>,
    /// The gRPC service through which the leader has a builder poll a repository.
    pub gitops_peer: Bounded<GitopsPeerServiceServer<gitops::service::GitopsApi>>,
    pub guest: Bounded<GuestServiceServer<vm::service::VmApi>>,
    /// The gRPC service that host agents call.
    pub host: HostServiceServer<fencing::service::HostApi>,
    /// The gRPC service that machines call to join the cluster.
    pub join: JoinServiceServer<cluster::service::join::JoinApi>,
    pub monitoring: Bounded<MonitoringServiceServer<monitor::service::MonitoringApi>>,
    pub network: Bounded<NetworkServiceServer<network::service::NetworkApi>>,
    pub operation: Bounded<OperationServiceServer<data::service::DataApi>>,
    /// The gRPC service that hosts call during an operation.
    pub operation_peer: Bounded<OperationPeerServiceServer<data::service::DataApi>>,
    pub snapshot: Bounded<SnapshotServiceServer<data::service::DataApi>>,
    pub volume_file: Bounded<VolumeFileServiceServer<data::service::DataApi>>,
    pub volume_backup: Bounded<VolumeBackupServiceServer<data::service::DataApi>>,
    /// The gRPC service that other nodes call.
    pub peer: Bounded<PeerServiceServer<cluster::service::peer::PeerApi>>,
    pub placement: Bounded<PlacementServiceServer<scheduler::service::PlacementApi>>,
    pub secret: Bounded<SecretServiceServer<secret::service::SecretApi>>,
    /// The gRPC service from which hosts fetch secrets, and servers the cluster key.
    pub secret_peer: Bounded<SecretPeerServiceServer<secret::service::SecretApi>>,
    pub task: Bounded<TaskServiceServer<task::service::TaskApi>>,
    pub vm: Bounded<VmServiceServer<vm::service::VmApi>>,
    pub volume: Bounded<VolumeServiceServer<data::service::DataApi>>,
}

/// Creates the service for users and API tokens. `listen` is the address of this server's TLS listener.
pub fn access_service(
    server: &Server,
    listen: Option<NodeAddress>,
) -> Bounded<AccessServiceServer<access::service::AccessApi>> {
    Bounded(AccessServiceServer::new(access::service::AccessApi { server: server.clone(), listen }))
}

/// Creates the service for the cluster network and the ingress. It reports if `acme` is not installed.
pub fn network_service(
    server: &Server,
    hosts: Arc<dyn ConsoleAccess>,
    acme: Option<Arc<dyn blixard_core::ports::ingress::AcmeClient>>,
) -> Bounded<NetworkServiceServer<network::service::NetworkApi>> {
    Bounded(NetworkServiceServer::new(network::service::NetworkApi { server: server.clone(), hosts, acme }))
}

/// The service for a node's Nix store.
pub type StoreService = Bounded<StoreServiceServer<StoreApi>>;

pub fn services(server: &Server, builds: BuildsInFlight, hosts: Arc<dyn ConsoleAccess>) -> Services {
    let server = server.clone();
    let data =
        data::service::DataApi { server: server.clone(), hosts: Arc::clone(&hosts), tasks: builds.clone() };
    let gitops = gitops::service::GitopsApi {
        server: server.clone(),
        builds: builds.clone(),
        hosts: Arc::clone(&hosts),
    };
    let vms = vm::service::VmApi { server: server.clone(), hosts: Arc::clone(&hosts) };
    let monitoring = monitor::service::MonitoringApi::new(server.clone(), Arc::clone(&hosts));
    Services {
        build: Bounded(BuildServiceServer::new(deploy::service::build::BuildApi { server: server.clone() })),
        gitops: Bounded(GitopsServiceServer::new(gitops.clone())),
        gitops_peer: Bounded(GitopsPeerServiceServer::new(gitops)),
        access: access_service(&server, None),
        audit: Bounded(AuditServiceServer::new(AuditApi { server: server.clone() })),
        audit_peer: Bounded(AuditPeerServiceServer::new(AuditApi { server: server.clone() })),
        cluster: Bounded(ClusterServiceServer::new(cluster::service::ClusterApi { server: server.clone() })),
        deploy: Bounded(DeployServiceServer::new(deploy::service::DeployApi {
            server: server.clone(),
            builds,
            builders: crate::builders::LastBuilder::default(),
            hosts: Arc::clone(&hosts),
        })),
        deployment: Bounded(DeploymentServiceServer::new(rollout::service::DeploymentApi {
            server: server.clone(),
            hosts: Arc::clone(&hosts),
        })),
        guest: Bounded(GuestServiceServer::new(vms.clone())),
        host: HostServiceServer::new(fencing::service::HostApi {
            server: server.clone(),
            network: network::service::feed::MapFeed::default(),
        }),
        join: JoinServiceServer::new(cluster::service::join::JoinApi { server: server.clone() }),
        monitoring: Bounded(MonitoringServiceServer::new(monitoring)),
        network: network_service(&server, hosts, None),
        operation: Bounded(OperationServiceServer::new(data.clone())),
        operation_peer: Bounded(OperationPeerServiceServer::new(data.clone())),
        snapshot: Bounded(SnapshotServiceServer::new(data.clone())),
        volume_file: Bounded(VolumeFileServiceServer::new(data.clone())),
        volume_backup: Bounded(VolumeBackupServiceServer::new(data.clone())),
        peer: Bounded(PeerServiceServer::new(cluster::service::peer::PeerApi { server: server.clone() })),
        placement: Bounded(PlacementServiceServer::new(scheduler::service::PlacementApi {
            server: server.clone(),
        })),
        secret: Bounded(SecretServiceServer::new(secret::service::SecretApi { server: server.clone() })),
        secret_peer: Bounded(SecretPeerServiceServer::new(secret::service::SecretApi {
            server: server.clone(),
        })),
        task: Bounded(TaskServiceServer::new(task::service::TaskApi { server: server.clone() })),
        volume: Bounded(VolumeServiceServer::new(data)),
        vm: Bounded(VmServiceServer::new(vms)),
    }
}

/// Parses a field of a request.
pub(crate) fn parse<T: FromStr<Err: Display>>(text: &str) -> Result<T, Status> {
    text.parse::<T>().map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Parses a field of a request that may be empty.
pub(crate) fn parse_optional<T: FromStr<Err: Display>>(text: &str) -> Result<Option<T>, Status> {
    (!text.is_empty()).then(|| parse(text)).transpose()
}

/// Streams the messages that `work` sends, followed by its error if it fails. The stream drives the work, so dropping
/// the stream cancels it.
pub(crate) fn answers<T, F>(capacity: usize, work: impl FnOnce(mpsc::Sender<T>) -> F) -> ResponseStream<T>
where
    T: Send + 'static,
    F: Future<Output = Result<(), Status>> + Send + 'static,
{
    let (sender, receiver) = mpsc::channel(capacity);
    let (failed, failure) = oneshot::channel();
    let work = work(sender).map(|done| {
        if let Err(error) = done {
            // Ignore a failed send: the client may have dropped the response stream.
            let _ = failed.send(Err(error));
        }
    });
    let sent = ReceiverStream::new(receiver).map(Ok);
    let driven = work.into_stream().filter_map(|()| std::future::ready(None));
    // Deliver all response messages before the final error, including those that were sent just before the work failed.
    let sent = stream::select(sent, driven);
    Box::pin(sent.chain(failure.into_stream().filter_map(|failure| std::future::ready(failure.ok()))))
}
