//! A fake daemon that responds from a script and records its calls.

mod cluster;

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

use blixard_api::v1::access_service_server::AccessServiceServer;
use blixard_api::v1::cluster_service_server::ClusterServiceServer;
use blixard_api::v1::deploy_service_server::{DeployService, DeployServiceServer};
use blixard_api::v1::deployment_service_server::DeploymentServiceServer;
use blixard_api::v1::guest_service_server::GuestServiceServer;
use blixard_api::v1::monitoring_service_server::MonitoringServiceServer;
use blixard_api::v1::network_service_server::NetworkServiceServer;
use blixard_api::v1::operation_service_server::OperationServiceServer;
use blixard_api::v1::placement_service_server::{PlacementService, PlacementServiceServer};
use blixard_api::v1::snapshot_service_server::SnapshotServiceServer;
use blixard_api::v1::store_service_server::{StoreService, StoreServiceServer};
use blixard_api::v1::vm_service_server::{VmService, VmServiceServer};
use blixard_api::v1::volume_service_server::{VolumeService, VolumeServiceServer};
use blixard_api::v1::{
    self, CollectGarbageRequest, CollectGarbageResponse, DeleteVmRequest, DeleteVmResponse,
    DeleteVolumeRequest, DeleteVolumeResponse, DeployEvent, DeployRequest, ExplainVmRequest,
    ExplainVmResponse, ForgetVolumesRequest, ForgetVolumesResponse, ForgottenVolume, GetVmRequest,
    ListNodesResponse, ListVmsRequest, ListVmsResponse, ListVolumesRequest, ListVolumesResponse, LogLine,
    LogsRequest, RebalanceRequest, RebalanceResponse, RemoveNodeResponse, RestartVmRequest,
    SetAdmissionResponse, SetDesiredRequest, StatusResponse, UploadRequest, UploadResponse, Vm, Volume,
    WatchResponse, upload_request, upload_response,
};
use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::net::UnixListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_stream::wrappers::{ReceiverStream, UnixListenerStream};
use tonic::{Request, Response, Status, Streaming};

use super::deploy::Events;

/// The daemon's responses. Fields that are not set give empty responses.
#[derive(Default)]
pub(super) struct Script {
    pub(super) vms: Vec<Vm>,
    /// Replaces `vms` with a sequence: each `List` or `Get` reads the next frame, and the last one repeats. A node's VM
    /// count follows the frames, and a request that waits responds once the last frame has been read.
    pub(super) frames: Vec<Vec<Vm>>,
    pub(super) volumes: Vec<Volume>,
    pub(super) export: Vec<Result<v1::ExportVolumeResponse, Status>>,
    pub(super) forgotten: Vec<ForgottenVolume>,
    pub(super) tokens: Vec<v1::TokenInfo>,
    pub(super) state_dirs: BTreeMap<String, String>,
    pub(super) log: Vec<Result<LogLine, Status>>,
    pub(super) nodes: ListNodesResponse,
    pub(super) status: StatusResponse,
    pub(super) removed: RemoveNodeResponse,
    pub(super) admitted: SetAdmissionResponse,
    /// The responses that precede `admitted`.
    pub(super) admitted_first: Mutex<VecDeque<SetAdmissionResponse>>,
    pub(super) rebalanced: RebalanceResponse,
    pub(super) collected: CollectGarbageResponse,
    pub(super) explained: ExplainVmResponse,
    pub(super) watched: Vec<WatchResponse>,
    pub(super) events: Events,
    /// Sources that the store lacks.
    pub(super) wanted: Vec<String>,
    /// The error that ends an upload after its first chunk.
    pub(super) refused: Option<Status>,
    /// Whether the stream stays open after `events` or `log`.
    pub(super) hang: bool,
    pub(super) machine_version: Option<blixard_model::StateMachineVersion>,
    pub(super) deployments: Vec<v1::DeploymentRecord>,
    pub(super) preview: Option<v1::RollbackPreview>,
    pub(super) monitoring: Option<super::top::Cluster>,
    pub(super) guest: Option<super::guest::Echo>,
    pub(super) network: Option<super::network::Network>,
    pub(super) moves: Option<super::moves::Moves>,
    /// Instead of `monitoring`, a service that has only the cluster's health.
    pub(super) problems: Option<super::doctor::Problems>,
}

pub(super) struct Daemon {
    dir: TempDir,
    calls: Arc<Mutex<Vec<String>>>,
    _server: JoinSet<Result<(), tonic::transport::Error>>,
}

impl Daemon {
    pub(super) fn start(script: Script) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let calls = Arc::default();
        let services =
            Services { script: Arc::new(script), calls: Arc::clone(&calls), frame: watch::Sender::new(0) };
        let socket = UnixListener::bind(dir.path().join("socket")).unwrap();
        let has_history = !services.script.deployments.is_empty();
        let router = tonic::transport::Server::builder()
            .add_service(VmServiceServer::new(services.clone()))
            .add_optional_service(services.script.guest.clone().map(GuestServiceServer::new))
            .add_optional_service(services.script.network.map(NetworkServiceServer::new))
            .add_optional_service(has_history.then(|| DeploymentServiceServer::new(services.clone())))
            .add_optional_service(services.script.monitoring.map(MonitoringServiceServer::new))
            .add_service(SnapshotServiceServer::new(super::restore::Snapshots))
            .add_service(AccessServiceServer::new(services.clone()))
            .add_optional_service(services.script.moves.clone().map(OperationServiceServer::new))
            .add_optional_service(services.script.problems.clone().map(MonitoringServiceServer::new))
            .add_service(VolumeServiceServer::new(services.clone()))
            .add_service(PlacementServiceServer::new(services.clone()))
            .add_service(ClusterServiceServer::new(services.clone()))
            .add_service(StoreServiceServer::new(services.clone()))
            .add_service(DeployServiceServer::new(services));
        let mut server = JoinSet::new();
        server.spawn(router.serve_with_incoming(UnixListenerStream::new(socket)));
        Self { dir, calls, _server: server }
    }

    /// A daemon whose deployments consist of these events.
    pub(super) fn sending(events: Events) -> Self {
        Self::start(Script { events, ..Script::default() })
    }

    /// Like [`Self::sending`], but the stream stays open.
    pub(super) fn hanging_after(events: Events) -> Self {
        Self::start(Script { events, hang: true, ..Script::default() })
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.dir.path().join("socket")
    }

    /// The calls so far, one per line.
    pub(super) fn calls(&self) -> String {
        self.calls.lock().join("\n")
    }
}

#[derive(Clone)]
struct Services {
    script: Arc<Script>,
    /// How many frames have been read.
    frame: watch::Sender<usize>,
    calls: Arc<Mutex<Vec<String>>>,
}

impl Services {
    fn record(&self, call: String) {
        self.calls.lock().push(call);
    }

    fn vms(&self) -> &[Vm] {
        let frames = &self.script.frames;
        frames.get(*self.frame.borrow()).or(frames.last()).unwrap_or(&self.script.vms)
    }

    fn events(&self) -> Response<Streamed<DeployEvent>> {
        Response::new(self.stream(self.script.events.clone()))
    }

    fn stream<T: Send + 'static>(&self, items: Vec<Result<T, Status>>) -> Streamed<T> {
        let items = stream::iter(items);
        if self.script.hang { items.chain(stream::pending()).boxed() } else { items.boxed() }
    }

    fn next_frame(&self) {
        self.frame.send_modify(|frame| *frame += 1);
    }

    /// Fails for the name of a group, as every method of a real daemon does.
    fn reject_group(&self, name: &str) -> Result<(), Status> {
        if self.vms().iter().any(|vm| vm.group == name) { self.vm(name).map(drop) } else { Ok(()) }
    }

    fn vm(&self, name: &str) -> Result<Vm, Status> {
        let vm = self.vms().iter().find(|vm| vm.vm == name);
        vm.cloned().ok_or_else(|| Status::not_found(format!("VM {name} does not exist")))
    }
}

pub(super) type Reply<T> = Result<Response<T>, Status>;
type Streamed<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl VmService for Services {
    async fn list(&self, request: Request<ListVmsRequest>) -> Reply<ListVmsResponse> {
        let tenant = request.into_inner().tenant;
        self.record(format!("list {tenant:?}"));
        let mut vms = self.vms().to_vec();
        self.next_frame();
        vms.retain(|vm| tenant.is_empty() || vm.vm.starts_with(&format!("{tenant}/")));
        Ok(Response::new(ListVmsResponse { vms, revision: 42, incarnation: 1 }))
    }

    async fn get(&self, request: Request<GetVmRequest>) -> Reply<Vm> {
        let vm = request.into_inner().vm;
        self.record(format!("get {vm}"));
        let vm = self.vm(&vm);
        self.next_frame();
        vm.map(Response::new)
    }

    async fn explain(&self, _: Request<ExplainVmRequest>) -> Reply<ExplainVmResponse> {
        Ok(Response::new(self.script.explained.clone()))
    }

    async fn set_desired(&self, request: Request<SetDesiredRequest>) -> Reply<Vm> {
        let request = request.into_inner();
        let desired = request.desired();
        let force = if request.force { "by force " } else { "" };
        let id = request.request_id.len();
        self.record(format!(
            "set {} {desired:?} {force}wait {} ms, id of {id} bytes",
            request.vm, request.wait_ms
        ));
        self.frame.subscribe().wait_for(|frame| *frame >= self.script.frames.len()).await.unwrap();
        self.vm(&request.vm).map(Response::new)
    }

    async fn restart(&self, request: Request<RestartVmRequest>) -> Reply<Vm> {
        let request = request.into_inner();
        let id = request.request_id.len();
        self.record(format!("restart {} wait {} ms, id of {id} bytes", request.vm, request.wait_ms));
        self.vm(&request.vm).map(Response::new)
    }

    async fn delete(&self, request: Request<DeleteVmRequest>) -> Reply<DeleteVmResponse> {
        let request = request.into_inner();
        let id = request.request_id.len();
        let files = if request.discard_files { "with its files " } else { "" };
        self.record(format!("delete {} {files}wait {} ms, id of {id} bytes", request.vm, request.wait_ms));
        let host = self.vm(&request.vm)?.node;
        let kept_on = if request.discard_files { String::new() } else { host };
        let state_dirs = self.script.state_dirs.clone();
        Ok(Response::new(DeleteVmResponse { kept_on, state_dirs, ..Default::default() }))
    }

    type LogsStream = Streamed<LogLine>;

    async fn logs(&self, request: Request<LogsRequest>) -> Reply<Self::LogsStream> {
        let request = request.into_inner();
        assert!(request.earlier_hosts);
        self.reject_group(&request.vm)?;
        self.record(format!("logs {} tail {:?} follow {}", request.vm, request.tail, request.follow));
        let mut log = self.script.log.clone();
        let is_earlier =
            |line: &LogLine| line.kind() != v1::LogLineKind::Warning && Some(line.at_ms) < request.since_ms;
        log.retain(|line| !line.as_ref().is_ok_and(is_earlier));
        Ok(Response::new(self.stream(log)))
    }
}

#[tonic::async_trait]
impl VolumeService for Services {
    async fn list(&self, _: Request<ListVolumesRequest>) -> Reply<ListVolumesResponse> {
        let volumes = self.script.volumes.clone();
        Ok(Response::new(ListVolumesResponse { volumes, revision: 42, incarnation: 1 }))
    }

    async fn delete(&self, request: Request<DeleteVolumeRequest>) -> Reply<DeleteVolumeResponse> {
        let request = request.into_inner();
        self.record(format!("delete {} wait {} ms", request.volume, request.wait_ms));
        let volume = self.script.volumes.iter().find(|volume| volume.volume == request.volume).cloned();
        Ok(Response::new(DeleteVolumeResponse { volume, gone: false }))
    }

    async fn choose(&self, request: Request<v1::ChooseDataRequest>) -> Reply<v1::ChooseDataResponse> {
        let request = request.into_inner();
        self.record(format!("choose {:?} for {}", request.choice.unwrap(), request.vm));
        Ok(Response::new(v1::ChooseDataResponse {}))
    }

    type ExportStream = Streamed<v1::ExportVolumeResponse>;

    async fn export(&self, _: Request<v1::ExportVolumeRequest>) -> Reply<Self::ExportStream> {
        Ok(Response::new(stream::iter(self.script.export.clone()).boxed()))
    }

    async fn forget(&self, _: Request<ForgetVolumesRequest>) -> Reply<ForgetVolumesResponse> {
        let volumes = self.script.forgotten.clone();
        Ok(Response::new(ForgetVolumesResponse { volumes, warnings: Vec::new() }))
    }
}

#[tonic::async_trait]
impl PlacementService for Services {
    async fn rebalance(&self, request: Request<RebalanceRequest>) -> Reply<RebalanceResponse> {
        let RebalanceRequest { request_id, dry_run, max_parallel, wait_ms, stop } = request.into_inner();
        let how = format!("{max_parallel} at a time, wait {wait_ms} ms, id of {} bytes", request_id.len());
        self.record(format!("rebalance dry {dry_run} stop {stop}, {how}"));
        Ok(Response::new(self.script.rebalanced.clone()))
    }
}

#[tonic::async_trait]
impl StoreService for Services {
    async fn collect_garbage(&self, _: Request<CollectGarbageRequest>) -> Reply<CollectGarbageResponse> {
        Ok(Response::new(self.script.collected.clone()))
    }
}

#[tonic::async_trait]
impl DeployService for Services {
    type DeployStream = Streamed<DeployEvent>;

    async fn deploy(&self, request: Request<DeployRequest>) -> Reply<Self::DeployStream> {
        let request = request.into_inner();
        let (source, id) = (request.source.unwrap_or_default(), request.request_id.len());
        self.record(format!(
            "deploy {:?} take over {}, id of {id} bytes\n{source:#?}",
            request.attributes, request.take_over
        ));
        Ok(self.events())
    }

    type PlanStream = Streamed<DeployEvent>;

    async fn plan(&self, _: Request<DeployRequest>) -> Reply<Self::PlanStream> {
        self.record("plan".to_owned());
        Ok(Response::new(stream::iter(self.script.events.clone()).boxed()))
    }

    type RehearseStream = Streamed<DeployEvent>;

    type ApplyPlanStream = Streamed<DeployEvent>;

    /// Responds like a daemon that predates plans.
    async fn apply_plan(&self, request: Request<v1::ApplyPlanRequest>) -> Reply<Self::ApplyPlanStream> {
        self.record(format!("apply plan {}", request.into_inner().plan_id));
        Err(Status::unimplemented(""))
    }

    async fn diff(&self, request: Request<v1::DiffRequest>) -> Reply<v1::DiffResponse> {
        self.reject_group(&request.get_ref().vm)?;
        Ok(Response::new(super::plan::diff(request.get_ref().from(), request.get_ref().to())))
    }

    type UploadStream = Streamed<UploadResponse>;

    async fn upload(&self, request: Request<Streaming<UploadRequest>>) -> Reply<Self::UploadStream> {
        let daemon = self.clone();
        let parts = request.into_inner();
        let (answers, queue) = mpsc::channel(1);
        let work = async move { daemon.take(parts, answers).await.err().map(Err) };
        let refusal = work.into_stream().filter_map(std::future::ready);
        Ok(Response::new(stream::select(ReceiverStream::new(queue), refusal).boxed()))
    }
}

impl Services {
    /// Receives the wanted sources, then waits for the call to end.
    async fn take(
        &self,
        mut parts: Streaming<UploadRequest>,
        answers: mpsc::Sender<Result<UploadResponse, Status>>,
    ) -> Result<(), Status> {
        use upload_request::Part;
        let answer = |event| answers.send(Ok(UploadResponse { event: Some(event) }));
        if let Some(UploadRequest { part: Some(Part::Offer(offer)) }) = parts.message().await? {
            let offered: Vec<String> = offer.sources.into_iter().map(|source| source.path).collect();
            self.record(format!("upload of {}", offered.join(" ")));
        }
        let paths = self.script.wanted.clone();
        let _ = answer(upload_response::Event::Wanted(upload_response::Wanted { paths })).await;
        for path in self.script.wanted.clone() {
            let mut size = 0;
            while let Some(UploadRequest { part: Some(Part::Nar(bytes)) }) = parts.message().await? {
                if let Some(refused) = &self.script.refused {
                    return Err(refused.clone());
                }
                size += bytes.len();
            }
            self.record(format!("took {path} of {size} bytes"));
            let _ = answer(upload_response::Event::Taken(upload_response::Taken { path })).await;
        }
        parts.message().await.map(drop)
    }
}
