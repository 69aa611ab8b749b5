//! The standard gRPC services for health and reflection, which generic clients such as `grpcurl` use.

use std::sync::Arc;
use std::time::Duration;

use blixard_api::v1;
use blixard_core::ports::consensus::SharedConsensus;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{self, Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tonic_reflection::server::{Builder, Error};

/// The services that reflection lists. The others are for nodes.
const LISTED: [&str; 25] = [
    health_server::SERVICE_NAME,
    v1::access_service_server::SERVICE_NAME,
    v1::audit_service_server::SERVICE_NAME,
    v1::backup_service_server::SERVICE_NAME,
    v1::build_service_server::SERVICE_NAME,
    v1::cluster_service_server::SERVICE_NAME,
    v1::deploy_service_server::SERVICE_NAME,
    v1::deployment_service_server::SERVICE_NAME,
    v1::gitops_service_server::SERVICE_NAME,
    v1::guest_service_server::SERVICE_NAME,
    v1::local_service_server::SERVICE_NAME,
    v1::monitoring_service_server::SERVICE_NAME,
    v1::network_service_server::SERVICE_NAME,
    v1::notification_service_server::SERVICE_NAME,
    v1::operation_service_server::SERVICE_NAME,
    v1::placement_service_server::SERVICE_NAME,
    v1::secret_service_server::SERVICE_NAME,
    v1::snapshot_service_server::SERVICE_NAME,
    v1::store_service_server::SERVICE_NAME,
    v1::task_service_server::SERVICE_NAME,
    v1::vm_service_server::SERVICE_NAME,
    v1::volume_service_server::SERVICE_NAME,
    v1::volume_backup_service_server::SERVICE_NAME,
    v1::volume_file_service_server::SERVICE_NAME,
    v1::volume_import_service_server::SERVICE_NAME,
];

/// How long a health check waits for a quorum, and the pause between the checks of a watch.
const CHECK_TIME: Duration = Duration::from_secs(1);

/// Maximum size of a health request in bytes. Anyone who reaches `api.listen` may send one.
const REQUEST_MAX: usize = 1024;

pub(super) fn create(consensus: SharedConsensus) -> Result<Routes, Error> {
    let health = HealthServer::new(QuorumHealth { consensus, watched: Arc::default() });
    let health = Routes::new(health.max_decoding_message_size(REQUEST_MAX));
    Ok(health.add_service(reflection().build_v1()?).add_service(reflection().build_v1alpha()?))
}

/// Reports whether a linearizable read succeeds. Knowing a leader is not enough: a follower without a quorum keeps
/// naming the last one.
#[derive(Clone)]
struct QuorumHealth {
    consensus: SharedConsensus,
    /// The latest result for watchers, and its time.
    watched: Arc<Mutex<Option<(Instant, HealthCheckResponse)>>>,
}

impl QuorumHealth {
    async fn now(&self) -> HealthCheckResponse {
        let has_quorum =
            matches!(tokio::time::timeout(CHECK_TIME, self.consensus.linearize()).await, Ok(Ok(_)));
        let status = if has_quorum { ServingStatus::Serving } else { ServingStatus::NotServing };
        HealthCheckResponse { status: status.into() }
    }

    /// A result that all watchers share, so that their number does not add to the load on Raft.
    async fn recent(&self) -> HealthCheckResponse {
        let mut watched = self.watched.lock().await;
        if let Some((_, recent)) = watched.filter(|(at, _)| at.elapsed() < CHECK_TIME / 2) {
            return recent;
        }
        let now = self.now().await;
        *watched = Some((Instant::now(), now));
        now
    }
}

fn check_service(request: &HealthCheckRequest) -> Result<(), Status> {
    if request.service.is_empty() || LISTED.contains(&request.service.as_str()) {
        return Ok(());
    }
    Err(Status::not_found("unknown service; leave `service` empty to check the server"))
}

#[tonic::async_trait]
impl Health for QuorumHealth {
    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        check_service(request.get_ref())?;
        Ok(Response::new(self.now().await))
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        check_service(request.get_ref())?;
        let changes = stream::unfold((self.clone(), None), |(health, last)| async move {
            loop {
                let now = health.recent().await;
                if last != Some(now.status) {
                    return Some((Ok(now), (health, Some(now.status))));
                }
                tokio::time::sleep(CHECK_TIME).await;
            }
        });
        Ok(Response::new(changes.boxed()))
    }
}

fn reflection() -> Builder<'static> {
    let described = Builder::configure()
        .register_encoded_file_descriptor_set(blixard_api::DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET);
    LISTED.into_iter().fold(described, Builder::with_service_name)
}
