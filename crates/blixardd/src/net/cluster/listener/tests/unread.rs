//! Tests that unread client streams do not delay grants.

use std::path::PathBuf;

use blixard_core::ports::consensus::{Applied, Consensus, LinearizeError, ProposeError, RaftStatus};
use blixard_core::ports::{BoxFuture, BoxStream};
use blixard_host::ServerAccess as _;
use blixard_proto::v1::console_service_server::{ConsoleService, ConsoleServiceServer};
use blixard_proto::v1::host_service_server::{HostService, HostServiceServer};
use blixard_proto::v1::{
    AnnounceTunnelRequest, AnnounceTunnelResponse, HostMessage, LogLine, LogsRequest, NetworkMapChange,
    ServerMessage, StateDirRequest, StateDirResponse, WatchNetworkRequest,
};
use blixard_server::ConsoleAccess as _;
use blixard_types::{LogPosition, NodeAddress};
use futures_util::stream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::transport::Server;
use tonic::{Response, Streaming};

use super::*;
use crate::net::cluster::{ClusterAccess, Mesh};
use crate::net::local::LocalNode;

/// This many lines fill one stream's window (4 MiB). Two full streams fill a connection's window.
const LINES: u32 = 64;
const LINE_BYTES: usize = 64 << 10;

/// A timeout that no step should reach.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A leader that grants immediately, and whose console is larger than a connection's window.
#[derive(Clone)]
struct Leader {
    /// One permit per line sent.
    emitted: Arc<Semaphore>,
}

#[tonic::async_trait]
impl ConsoleService for Leader {
    type LinesStream = BoxStream<'static, Result<LogLine, Status>>;

    async fn lines(&self, _: Request<LogsRequest>) -> Result<Response<Self::LinesStream>, Status> {
        let emitted = Arc::clone(&self.emitted);
        let lines = stream::iter(0..2 * LINES).map(move |_| {
            emitted.add_permits(1);
            Ok(LogLine { at_ms: 1, text: "x".repeat(LINE_BYTES), ..LogLine::default() })
        });
        Ok(Response::new(Box::pin(lines)))
    }

    async fn state_dir(&self, _: Request<StateDirRequest>) -> Result<Response<StateDirResponse>, Status> {
        Err(Status::unimplemented("not used by this test"))
    }
}

#[tonic::async_trait]
impl HostService for Leader {
    type AttendStream = BoxStream<'static, Result<ServerMessage, Status>>;

    async fn attend(
        &self,
        _: Request<Streaming<HostMessage>>,
    ) -> Result<Response<Self::AttendStream>, Status> {
        let granted = stream::iter([Ok(ServerMessage::default())]);
        Ok(Response::new(Box::pin(granted.chain(stream::pending()))))
    }

    type WatchNetworkStream = BoxStream<'static, Result<NetworkMapChange, Status>>;

    async fn watch_network(
        &self,
        _: Request<WatchNetworkRequest>,
    ) -> Result<Response<Self::WatchNetworkStream>, Status> {
        Err(Status::unimplemented("not used by this test"))
    }

    async fn announce_tunnel(
        &self,
        _: Request<AnnounceTunnelRequest>,
    ) -> Result<Response<AnnounceTunnelResponse>, Status> {
        Err(Status::unimplemented("not used by this test"))
    }
}

/// A log that only reports node 1 as the leader.
struct Follower;

impl Consensus for Follower {
    fn propose(&self, _: Vec<u8>) -> BoxFuture<'_, Result<Applied, ProposeError>> {
        Box::pin(std::future::pending())
    }

    fn linearize(&self) -> BoxFuture<'_, Result<LogPosition, LinearizeError>> {
        Box::pin(std::future::pending())
    }

    fn linearize_by_lease(&self) -> BoxFuture<'_, Result<LogPosition, LinearizeError>> {
        self.linearize()
    }

    fn raft_status(&self) -> RaftStatus {
        RaftStatus { node: NodeId(2), leader: Some(NodeId(1)), ..RaftStatus::default() }
    }

    fn raft_statuses(&self) -> BoxStream<'static, RaftStatus> {
        Box::pin(stream::iter([self.raft_status()]).chain(stream::pending()))
    }
}

/// Node 2's connections, with the fixture as node 1.
fn access(fixture: &Fixture) -> ClusterAccess {
    let (_, tls) = watch::channel(Some(node(&fixture.authority, 2)));
    let address: NodeAddress = fixture.address.to_string().parse().unwrap();
    let mesh = Mesh::new(tls, Arc::new(move |_| Some(address.clone())));
    let local = LocalNode { node: NodeId(2), socket: PathBuf::new() };
    ClusterAccess { local, log: Arc::new(Follower), mesh }
}

#[tokio::test]
async fn grant_arrives_despite_unread_console_streams() {
    let mut fixture = fixture().await;
    let access = access(&fixture);
    let emitted = Arc::new(Semaphore::new(0));
    let leader = Leader { emitted: Arc::clone(&emitted) };
    let members = std::mem::replace(&mut fixture.incoming.members, ReceiverStream::new(mpsc::channel(1).1));
    let server = blixard_peer::configure_server(Server::builder())
        .add_service(ConsoleServiceServer::new(leader.clone()))
        .add_service(HostServiceServer::new(leader));
    let mut serving = JoinSet::new();
    serving.spawn(server.serve_with_incoming(members));

    let mut unread = Vec::new();
    for _ in 0..2 {
        let mut console = access.of(NodeId(1)).await.unwrap();
        unread.push(console.lines(LogsRequest::default()).await.unwrap());
    }
    // The server requests one more line after filling each window.
    let full = timeout(TEST_TIMEOUT, emitted.acquire_many(2 * (LINES + 1))).await;
    full.expect("the window is smaller than this test assumes").unwrap().forget();

    let mut host = access.connect().await.unwrap();
    let attended = timeout(TEST_TIMEOUT, host.attend(stream::pending::<HostMessage>())).await;
    let mut answers = attended.expect("a stream").unwrap().into_inner();
    let granted =
        timeout(TEST_TIMEOUT, answers.message()).await.expect("the grant was blocked by unread consoles");
    assert_eq!(granted.unwrap(), Some(ServerMessage::default()));
    drop(unread);
}
