//! The runner between scripted copies and a server that records its reports.

use std::assert_matches;

use async_trait::async_trait;
use blixard_api::v1::host_service_client::HostServiceClient;
use blixard_api::v1::operation_peer_service_client::OperationPeerServiceClient;
use blixard_api::v1::operation_peer_service_server::{OperationPeerService, OperationPeerServiceServer};
use blixard_api::v1::{OpenRepository, OperationReportResponse, OperationRepositoryRequest};
use blixard_core::data::backups::ListedBackup;
use blixard_core::data::state::{FoundVolume, Images};
use blixard_core::fencing::assignment::data::{Step, WorkKey};
use blixard_core::model::command::{PhaseResult, PhaseStatus};
use blixard_core::ports::copies::{BackupQuery, CopyError, ImageReader, Job, RepositoryAccess};
use blixard_core::time::UnixMillis;
use blixard_model::OperationId;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tonic::service::Routes;
use tonic::transport::Channel;
use tonic::{Request, Response};

use super::*;
use crate::{AccessError, ServerAccess, fixture};

#[derive(Debug)]
enum Seen {
    Tidy(Option<WorkKey>),
    /// The test decides the result.
    Run(oneshot::Sender<Result<PhaseResult, CopyError>>),
    Delete,
    Report(DataReport),
}

#[derive(Clone)]
struct Recorder(UnboundedSender<Seen>);

#[async_trait]
impl Copies for Recorder {
    async fn run(&self, _: Job) -> Result<PhaseResult, CopyError> {
        let (sender, result) = oneshot::channel();
        self.0.send(Seen::Run(sender)).unwrap();
        result.await.unwrap()
    }

    async fn open(&self, _: Job) -> Result<Box<dyn ImageReader>, CopyError> {
        unreachable!()
    }

    async fn tidy(&self, _: VmId, kept: Option<WorkKey>, _: bool) -> Result<(), CopyError> {
        self.0.send(Seen::Tidy(kept)).unwrap();
        Ok(())
    }

    async fn delete_snapshot(&self, _: VmId, _: SnapshotKey) -> Result<(), CopyError> {
        self.0.send(Seen::Delete).unwrap();
        Ok(())
    }

    async fn grow(&self, _: blixard_model::VolumeId, _: String, _: u64) -> Result<(), CopyError> {
        Err(CopyError::NoSocket)
    }

    async fn vms(&self) -> BTreeSet<VmId> {
        [vm()].into()
    }

    async fn inventory(&self) -> Vec<FoundVolume> {
        Vec::new()
    }

    async fn query_backups(
        &self,
        _: RepositoryAccess,
        _: BackupQuery,
    ) -> Result<Vec<ListedBackup>, CopyError> {
        unreachable!()
    }

    async fn read_secrets(&self, _: RepositoryAccess, _: String) -> Result<Vec<u8>, CopyError> {
        std::future::pending().await
    }

    async fn read_backup(&self, _: RepositoryAccess, _: String) -> Result<Images, CopyError> {
        unreachable!()
    }
}

#[tonic::async_trait]
impl OperationPeerService for Recorder {
    async fn report(
        &self,
        request: Request<OperationReport>,
    ) -> Result<Response<OperationReportResponse>, Status> {
        let report = blixard_convert::decode_json("report", &request.get_ref().report)?;
        self.0.send(Seen::Report(report)).unwrap();
        Ok(Response::new(OperationReportResponse { applied: true }))
    }

    async fn repository(
        &self,
        _: Request<OperationRepositoryRequest>,
    ) -> Result<Response<OpenRepository>, Status> {
        Err(Status::failed_precondition("the secret is not set"))
    }
}

struct Servers(Channel);

#[async_trait]
impl ServerAccess for Servers {
    async fn connect(&self) -> Result<HostServiceClient<Channel>, AccessError> {
        unreachable!()
    }

    async fn operations(&self) -> Result<OperationPeerServiceClient<Channel>, Status> {
        Ok(OperationPeerServiceClient::new(self.0.clone()))
    }
}

const KEY: WorkKey = WorkKey { operation: OperationId(7), started: UnixMillis(1) };

fn vm() -> VmId {
    "db".parse().unwrap()
}

fn snapshot() -> SnapshotKey {
    SnapshotKey { origin: None, name: "one".parse().unwrap(), taken: UnixMillis(1) }
}

fn orders(phase: OperationPhase, step: Step) -> DataOrders {
    let order = OperationOrder {
        replaces: None,
        defers_copy: false,
        identities: [].into(),
        stored_as: [].into(),
        key: KEY,
        phase,
        volumes: Images::new(),
        rbd: [].into(),
        step: Some(step),
    };
    DataOrders { operations: [(vm(), order)].into(), ..DataOrders::default() }
}

struct Running {
    operations: Operations,
    seen: UnboundedReceiver<Seen>,
    _tasks: JoinSet<()>,
}

impl Running {
    async fn with(orders: &DataOrders) -> Self {
        let (sender, seen) = unbounded_channel();
        let server = OperationPeerServiceServer::new(Recorder(sender.clone()));
        let (mut tasks, channel) = fixture::serve(Routes::new(server)).await;
        let operations = Operations::new(Arc::new(Recorder(sender)));
        operations.assign(orders);
        let host = fixture::idle_host(std::path::Path::new("/nonexistent"));
        let servers = Arc::new(Servers(channel));
        tasks.spawn(run(Host { operations: operations.clone(), servers, ..host }));
        Self { operations, seen, _tasks: tasks }
    }

    async fn next(&mut self) -> Seen {
        tokio::time::timeout(Duration::from_mins(1), self.seen.recv()).await.unwrap().unwrap()
    }

    async fn job(&mut self) -> oneshot::Sender<Result<PhaseResult, CopyError>> {
        loop {
            match self.next().await {
                Seen::Tidy(kept) => assert_eq!(kept, Some(KEY)),
                Seen::Run(result) => return result,
                other => panic!("{other:?}"),
            }
        }
    }

    async fn status(&mut self) -> PhaseStatus {
        loop {
            match self.next().await {
                Seen::Tidy(_) => {}
                Seen::Report(DataReport::Phase { status, .. }) => return status,
                other => panic!("{other:?}"),
            }
        }
    }
}

#[tokio::test]
async fn withdrawn_operation_is_cancelled_before_its_files_are_removed() {
    let mut host = Running::with(&orders(OperationPhase::Copying, Step::CopySnapshot(snapshot()))).await;
    let result = host.job().await;
    host.operations.assign(&DataOrders::default());
    assert_matches!(host.next().await, Seen::Tidy(None));
    assert!(result.is_closed());
}

#[tokio::test]
async fn other_and_unreadable_orders_leave_an_operation_running() {
    let mut wanted = orders(OperationPhase::Copying, Step::CopySnapshot(snapshot()));
    let mut host = Running::with(&wanted).await;
    let result = host.job().await;
    wanted.deleted_snapshots.insert((vm(), snapshot()));
    host.operations.assign(&wanted);
    assert_matches!(host.next().await, Seen::Delete);
    assert_matches!(host.next().await, Seen::Report(DataReport::SnapshotGone { .. }));
    host.operations.assign(&DataOrders { is_unreadable: true, ..DataOrders::default() });
    result.send(Ok(PhaseResult::default())).unwrap();
    assert_eq!(host.status().await, PhaseStatus::Done(PhaseResult::default()));
}

#[tokio::test]
async fn committed_phase_is_repeated_and_precedes_the_deletion_of_its_snapshot() {
    let deleted_snapshots = [(vm(), snapshot())].into();
    let installing = orders(OperationPhase::Installing, Step::Keep(snapshot()));
    let mut host = Running::with(&DataOrders { deleted_snapshots, ..installing }).await;
    host.job().await.send(Err(CopyError::NoSocket)).unwrap();
    assert_matches!(host.status().await, PhaseStatus::Failed(_));
    host.job().await.send(Ok(PhaseResult::default())).unwrap();
    assert_matches!(host.status().await, PhaseStatus::Done(_));
}

#[tokio::test]
async fn refused_secret_fails_the_download() {
    let mut host = Running::with(&orders(OperationPhase::Copying, Step::Download("0".repeat(64)))).await;
    assert_eq!(host.status().await, PhaseStatus::Failed("the secret is not set".into()));
}

#[tokio::test]
async fn files_of_an_earlier_daemon_are_removed() {
    assert_matches!(Running::with(&DataOrders::default()).await.next().await, Seen::Tidy(None));
}
