//! The dashboard's connection to the gRPC API.

use std::task::{Context, Poll};

use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderValue, Request, Response};
use blixard_api::v1;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, StdError};
use tower::util::BoxCloneSyncService;
use tower::{Service, ServiceExt as _};

/// Maximum size in bytes of a response. The lists of volumes and tasks are not paged by the server.
const RESPONSE_MAX: usize = 64 << 20;

/// A gRPC channel, or a server's own services behind their middleware.
#[derive(Clone)]
pub struct Api {
    service: BoxCloneSyncService<Request<Body>, Response<Body>, Status>,
    authorization: Option<HeaderValue>,
}

macro_rules! clients {
    ($($name:ident: $module:ident::$client:ident,)*) => {$(
        pub(crate) fn $name(&self) -> v1::$module::$client<Self> {
            v1::$module::$client::new(self.clone()).max_decoding_message_size(RESPONSE_MAX)
        }
    )*};
}

impl Api {
    pub fn new<S>(service: S) -> Self
    where
        S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + Sync + 'static,
        S::Error: Into<StdError>,
        S::Future: Send,
    {
        let service = service.map_err(|error| Status::from_error(error.into()));
        Self { service: BoxCloneSyncService::new(service), authorization: None }
    }

    /// The same connection, with an API token in each call.
    pub(crate) fn with_token(&self, token: &str) -> Result<Self, Status> {
        let mut value = HeaderValue::try_from(format!("Bearer {}", token.trim()))
            .map_err(|_| Status::unauthenticated("the token contains control characters"))?;
        value.set_sensitive(true);
        Ok(Self { service: self.service.clone(), authorization: Some(value) })
    }

    clients! {
        access: access_service_client::AccessServiceClient,
        audit: audit_service_client::AuditServiceClient,
        cluster: cluster_service_client::ClusterServiceClient,
        deploy: deploy_service_client::DeployServiceClient,
        deployments: deployment_service_client::DeploymentServiceClient,
        builds: build_service_client::BuildServiceClient,
        gitops: gitops_service_client::GitopsServiceClient,
        guests: guest_service_client::GuestServiceClient,
        monitoring: monitoring_service_client::MonitoringServiceClient,
        network: network_service_client::NetworkServiceClient,
        operations: operation_service_client::OperationServiceClient,
        secrets: secret_service_client::SecretServiceClient,
        snapshots: snapshot_service_client::SnapshotServiceClient,
        volume_backups: volume_backup_service_client::VolumeBackupServiceClient,
        tasks: task_service_client::TaskServiceClient,
        vms: vm_service_client::VmServiceClient,
        volumes: volume_service_client::VolumeServiceClient,
    }
}

/// The reads that several pages make. They use the server's local state, so that they also work without a quorum.
impl Api {
    pub(crate) async fn read_vm(&self, vm: String) -> Result<v1::Vm, Status> {
        Ok(self.vms().get(v1::GetVmRequest { vm, stale: true }).await?.into_inner())
    }

    pub(crate) async fn read_deployment(&self, number: u64) -> Result<v1::DeploymentRecord, Status> {
        Ok(self.deployments().get(v1::GetDeploymentRequest { number, stale: true }).await?.into_inner())
    }

    pub(crate) async fn read_repositories(&self) -> Result<Vec<v1::GitopsRepository>, Status> {
        Ok(self.gitops().list(v1::ListGitopsRequest { stale: true }).await?.into_inner().repositories)
    }

    pub(crate) async fn read_volumes(&self) -> Result<Vec<v1::Volume>, Status> {
        let request = v1::ListVolumesRequest { stale: true, ..Default::default() };
        Ok(self.volumes().list(request).await?.into_inner().volumes)
    }

    pub(crate) async fn read_backup_statuses(&self) -> Result<v1::BackupStatusResponse, Status> {
        Ok(self.volume_backups().status(v1::BackupStatusRequest { stale: true }).await?.into_inner())
    }

    /// Those of all VMs if `vm` is empty.
    pub(crate) async fn read_snapshots(&self, vm: String) -> Result<Vec<v1::Snapshot>, Status> {
        Ok(self.snapshots().list(v1::ListSnapshotsRequest { vm, stale: true }).await?.into_inner().snapshots)
    }

    /// Those of all VMs if `vm` is empty.
    pub(crate) async fn read_operations(&self, vm: String) -> Result<Vec<v1::Operation>, Status> {
        let request = v1::ListOperationsRequest { vm, stale: true };
        Ok(self.operations().list(request).await?.into_inner().operations)
    }
}

impl Service<Request<Body>> for Api {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<Response<Body>, Status>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(value) = &self.authorization {
            request.headers_mut().insert(AUTHORIZATION, value.clone());
        }
        Box::pin(self.service.clone().oneshot(request))
    }
}
