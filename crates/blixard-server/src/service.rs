//! The gRPC services of a server. Handlers decode a request, query or propose, and map the result.

mod access;
mod bounded;
mod build;
mod cluster;
pub(crate) mod console;
mod data;
mod deploy;
mod deployment;
pub(crate) mod failover;
mod gitops;
mod guest;
mod host;
mod join;
mod monitoring;
pub(crate) mod network;
mod notification;
mod peer;
mod placement;
mod secret;
mod store;
mod task;
mod vm;
mod volume;

use std::fmt::Display;
use std::pin::Pin;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use blixard_core::model::ClusterState;
use blixard_proto::v1::access_service_server::AccessServiceServer;
use blixard_proto::v1::audit_peer_service_server::AuditPeerServiceServer;
use blixard_proto::v1::audit_service_server::AuditServiceServer;
use blixard_proto::v1::build_service_server::BuildServiceServer;
use blixard_proto::v1::cluster_service_server::ClusterServiceServer;
use blixard_proto::v1::deploy_service_server::DeployServiceServer;
use blixard_proto::v1::deployment_service_server::DeploymentServiceServer;
use blixard_proto::v1::gitops_peer_service_server::GitopsPeerServiceServer;
use blixard_proto::v1::gitops_service_server::GitopsServiceServer;
use blixard_proto::v1::guest_service_server::GuestServiceServer;
use blixard_proto::v1::host_service_server::HostServiceServer;
use blixard_proto::v1::join_service_server::JoinServiceServer;
use blixard_proto::v1::monitoring_service_server::MonitoringServiceServer;
use blixard_proto::v1::network_service_server::NetworkServiceServer;
use blixard_proto::v1::operation_peer_service_server::OperationPeerServiceServer;
use blixard_proto::v1::operation_service_server::OperationServiceServer;
use blixard_proto::v1::peer_service_server::PeerServiceServer;
use blixard_proto::v1::placement_service_server::PlacementServiceServer;
use blixard_proto::v1::secret_peer_service_server::SecretPeerServiceServer;
use blixard_proto::v1::secret_service_server::SecretServiceServer;
use blixard_proto::v1::snapshot_service_server::SnapshotServiceServer;
use blixard_proto::v1::store_service_server::StoreServiceServer;
use blixard_proto::v1::task_service_server::TaskServiceServer;
use blixard_proto::v1::vm_service_server::VmServiceServer;
use blixard_proto::v1::volume_backup_service_server::VolumeBackupServiceServer;
use blixard_proto::v1::volume_service_server::VolumeServiceServer;
use blixard_types::NodeAddress;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::audit::service::{AuditApi, AuditPeerApi};
use crate::roots::BuildsInFlight;
use crate::service::console::ConsoleAccess;
use crate::{Server, status};

pub use bounded::Bounded;
pub(crate) use cluster::admission_action;
pub(crate) use deploy::LastBuilder;
pub(crate) use guest::session_action;
pub use monitoring::DownNodes;
pub(crate) use monitoring::findings::Inspector;
pub use notification::{NotificationService, notification_service};
pub use peer::{CallingNode, PeerCertificate};
pub(crate) use peer::{answer_rotation, certify, no_key};
pub use store::{StoreApi, host_store_service, store_service};
pub(crate) use vm::desired_action;

/// The stream of responses of a streaming gRPC method.
pub(crate) type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The gRPC services of one server. `host` and `join` need no [`Bounded`] wrapper to shorten their errors, which
/// contain only validated names.
#[derive(Clone)]
pub struct Services {
    /// Knows no TLS listener. A server that has one uses [`access_service`] instead.
    pub access: Bounded<AccessServiceServer<access::AccessApi>>,
    pub audit: Bounded<AuditServiceServer<AuditApi>>,
    /// The gRPC service from which other servers copy the audit log.
    pub audit_peer: Bounded<AuditPeerServiceServer<AuditPeerApi>>,
    pub build: Bounded<BuildServiceServer<build::BuildApi>>,
    pub cluster: Bounded<ClusterServiceServer<cluster::ClusterApi>>,
    pub deploy: Bounded<DeployServiceServer<deploy::DeployApi>>,
    pub deployment: Bounded<DeploymentServiceServer<deployment::DeploymentApi>>,
    pub gitops: Bounded<GitopsServiceServer<gitops::GitopsApi>>,
    /// The gRPC service through which the leader has a builder poll a repository.
    pub gitops_peer: Bounded<GitopsPeerServiceServer<gitops::GitopsApi>>,
    pub guest: Bounded<GuestServiceServer<guest::GuestApi>>,
    /// The gRPC service that host agents call.
    pub host: HostServiceServer<host::HostApi>,
    /// The gRPC service that machines call to join the cluster.
    pub join: JoinServiceServer<join::JoinApi>,
    pub monitoring: Bounded<MonitoringServiceServer<monitoring::MonitoringApi>>,
    pub network: Bounded<NetworkServiceServer<network::NetworkApi>>,
    pub operation: Bounded<OperationServiceServer<data::DataApi>>,
    /// The gRPC service that hosts call during an operation.
    pub operation_peer: Bounded<OperationPeerServiceServer<data::peer::OperationPeerApi>>,
    pub snapshot: Bounded<SnapshotServiceServer<data::DataApi>>,
    pub volume_backup: Bounded<VolumeBackupServiceServer<data::DataApi>>,
    /// The gRPC service that other nodes call.
    pub peer: Bounded<PeerServiceServer<peer::PeerApi>>,
    pub placement: Bounded<PlacementServiceServer<placement::PlacementApi>>,
    pub secret: Bounded<SecretServiceServer<secret::SecretApi>>,
    /// The gRPC service from which hosts fetch secrets, and servers the cluster key.
    pub secret_peer: Bounded<SecretPeerServiceServer<secret::peer::SecretPeerApi>>,
    pub task: Bounded<TaskServiceServer<task::TaskApi>>,
    pub vm: Bounded<VmServiceServer<vm::VmApi>>,
    pub volume: Bounded<VolumeServiceServer<volume::VolumeApi>>,
}

/// Creates the service for users and API tokens. `listen` is the address of this server's TLS listener.
#[must_use]
pub fn access_service(
    server: &Server,
    listen: Option<NodeAddress>,
) -> Bounded<AccessServiceServer<access::AccessApi>> {
    Bounded(AccessServiceServer::new(access::AccessApi { server: server.clone(), listen }))
}

/// Creates the service for the cluster network and the ingress. It reports if `acme` is not installed.
#[must_use]
pub fn network_service(
    server: &Server,
    hosts: Arc<dyn ConsoleAccess>,
    acme: Option<Arc<dyn blixard_core::ports::ingress::AcmeClient>>,
) -> Bounded<NetworkServiceServer<network::NetworkApi>> {
    Bounded(NetworkServiceServer::new(network::NetworkApi { server: server.clone(), hosts, acme }))
}

/// The service for a node's Nix store.
pub type StoreService = Bounded<StoreServiceServer<StoreApi>>;

#[must_use]
pub fn services(server: &Server, builds: BuildsInFlight, consoles: Arc<dyn ConsoleAccess>) -> Services {
    let server = server.clone();
    let data = data::DataApi { server: server.clone(), hosts: Arc::clone(&consoles), tasks: builds.clone() };
    let gitops =
        gitops::GitopsApi { server: server.clone(), builds: builds.clone(), hosts: Arc::clone(&consoles) };
    Services {
        build: Bounded(BuildServiceServer::new(build::BuildApi { server: server.clone() })),
        gitops: Bounded(GitopsServiceServer::new(gitops.clone())),
        gitops_peer: Bounded(GitopsPeerServiceServer::new(gitops)),
        access: access_service(&server, None),
        audit: Bounded(AuditServiceServer::new(AuditApi { server: server.clone() })),
        audit_peer: Bounded(AuditPeerServiceServer::new(AuditPeerApi { server: server.clone() })),
        cluster: Bounded(ClusterServiceServer::new(cluster::ClusterApi { server: server.clone() })),
        deploy: Bounded(DeployServiceServer::new(deploy::DeployApi {
            server: server.clone(),
            builds,
            builders: deploy::LastBuilder::default(),
            hosts: Arc::clone(&consoles),
        })),
        deployment: Bounded(DeploymentServiceServer::new(deployment::DeploymentApi {
            server: server.clone(),
            hosts: Arc::clone(&consoles),
        })),
        guest: Bounded(GuestServiceServer::new(guest::GuestApi {
            server: server.clone(),
            hosts: Arc::clone(&consoles),
        })),
        host: HostServiceServer::new(host::HostApi {
            server: server.clone(),
            network: network::feed::MapFeed::default(),
        }),
        join: JoinServiceServer::new(join::JoinApi { server: server.clone() }),
        monitoring: Bounded(MonitoringServiceServer::new(monitoring::MonitoringApi::new(
            server.clone(),
            Arc::clone(&consoles),
        ))),
        network: network_service(&server, Arc::clone(&consoles), None),
        operation: Bounded(OperationServiceServer::new(data.clone())),
        operation_peer: Bounded(OperationPeerServiceServer::new(data::peer::OperationPeerApi {
            server: server.clone(),
        })),
        snapshot: Bounded(SnapshotServiceServer::new(data.clone())),
        volume_backup: Bounded(VolumeBackupServiceServer::new(data.clone())),
        peer: Bounded(PeerServiceServer::new(peer::PeerApi { server: server.clone() })),
        placement: Bounded(PlacementServiceServer::new(placement::PlacementApi { server: server.clone() })),
        secret: Bounded(SecretServiceServer::new(secret::SecretApi { server: server.clone() })),
        secret_peer: Bounded(SecretPeerServiceServer::new(secret::peer::SecretPeerApi {
            server: server.clone(),
        })),
        task: Bounded(TaskServiceServer::new(task::TaskApi { server: server.clone() })),
        volume: Bounded(VolumeServiceServer::new(volume::VolumeApi { server: server.clone(), data })),
        vm: Bounded(VmServiceServer::new(vm::VmApi { server, consoles })),
    }
}

/// Upper bound for how long an API call may wait for a result, long enough for any node drain. Waiting is cheap, and a
/// call ends when its caller disconnects.
const WAIT_MAX: Duration = Duration::from_hours(30 * 24);

/// How often a waiting call checks that this server still has a quorum.
const QUORUM_CHECK_INTERVAL: Duration = Duration::from_secs(10);

impl Server {
    /// Waits until the predicate `arrived` is true of the cluster state, or the timeout expires. The local state is up
    /// to date afterwards, and the caller checks which of the two happened.
    /// Fails if this server loses its quorum or stops.
    async fn wait(&self, wait_ms: u64, arrived: impl Fn(&ClusterState) -> bool) -> Result<(), Status> {
        if wait_ms == 0 {
            // The caller's command was just applied here, so this server's copy of the cluster state is recent enough.
            return Ok(());
        }
        let mut changes = self.state.changes();
        let arrival = async {
            loop {
                changes.mark_unchanged();
                if self.state.read(&arrived) {
                    return Ok(());
                }
                if changes.changed().await.is_err() {
                    return Err(Status::unavailable("this server has stopped"));
                }
            }
        };
        let waited = tokio::select! {
            biased;
            ended = arrival => ended,
            () = tokio::time::sleep(Duration::from_millis(wait_ms).min(WAIT_MAX)) => self.linearize().await,
            error = self.quorum_lost() => Err(error),
        };
        waited.map_err(|status| progress_unknown(&status))
    }

    /// Returns once this server has no quorum. It then receives no changes, so waiting for one would never end.
    pub(crate) async fn quorum_lost(&self) -> Status {
        loop {
            tokio::time::sleep(QUORUM_CHECK_INTERVAL).await;
            if let Err(status) = self.linearize().await {
                return status;
            }
        }
    }

    /// Waits until this server has applied all committed log entries, so that the next read of the local cluster state
    /// is up to date.
    pub(crate) async fn linearize(&self) -> Result<(), Status> {
        self.consensus.linearize().await.map(|_| ()).map_err(|error| status::linearize(&error))
    }

    /// Like [`Self::linearize`], but does nothing for a request that accepts a `stale` state.
    async fn linearize_unless(&self, stale: bool) -> Result<(), Status> {
        if stale { Ok(()) } else { self.linearize().await }
    }
}

/// Parses a field of a request that may be empty.
pub(crate) fn parse_optional<T: FromStr<Err: Display>>(text: &str) -> Result<Option<T>, Status> {
    let parsed = (!text.is_empty()).then(|| text.parse::<T>()).transpose();
    parsed.map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Rewords the error of a call that failed while waiting for its command to take effect, so that the caller knows that
/// the command is already in the log.
fn progress_unknown(status: &Status) -> Status {
    let text = format!("the request was accepted, but its progress is unknown: {}", status.message());
    Status::with_metadata(status.code(), text, status.metadata().clone())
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

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use blixard_core::model::Role;
    use blixard_core::model::command::Command;
    use blixard_core::ports::consensus::LinearizeError;
    use blixard_proto::hint::hint_of;
    use tonic::Code;

    use super::*;
    use crate::leader::leases::tests::bench::{Bench, settle};

    #[tokio::test(start_paused = true)]
    async fn wait_lasts_for_hours_long_drain() {
        let (is_empty, ended) = (AtomicBool::new(false), AtomicBool::new(false));
        let bench = Bench::elected(None);
        let wait = async {
            bench.server.wait(8 * 3_600_000, |_| is_empty.load(Ordering::Relaxed)).await.unwrap();
            ended.store(true, Ordering::Relaxed);
        };
        let drained = async {
            tokio::time::advance(Duration::from_hours(3)).await;
            settle().await;
            assert!(!ended.load(Ordering::Relaxed), "the wait ended early");
            is_empty.store(true, Ordering::Relaxed);
            let (node, name) = (blixard_types::NodeId(9), "n9".parse().unwrap());
            bench.log.append(Command::RegisterNode { node, name, roles: [Role::Host].into() });
        };
        tokio::join!(wait, drained);
    }

    /// Waits for a condition that never holds. After 20 s the quorum round ends with `majority`.
    async fn waited(wait_ms: u64, majority: Result<(), LinearizeError>) -> Result<(), Status> {
        let bench = Bench::elected(None);
        let asked = async {
            bench.pass(20_000).await;
            bench.elsewhere.end_round(majority).await;
        };
        let (ended, ()) = tokio::join!(bench.server.wait(wait_ms, |_| false), asked);
        ended
    }

    #[tokio::test(start_paused = true)]
    async fn wait_without_quorum_fails_with_hint() {
        for wait_ms in [1_000, 3_600_000] {
            let status = waited(wait_ms, Err(LinearizeError::NoQuorum)).await.unwrap_err();
            assert_eq!(status.code(), Code::Unavailable, "{wait_ms}");
            assert!(status.message().starts_with("the request was accepted"), "{}", status.message());
            assert!(hint_of(&status).unwrap().contains("blixard cluster status"), "{wait_ms}");
        }
        waited(1_000, Ok(())).await.unwrap();
    }
}
