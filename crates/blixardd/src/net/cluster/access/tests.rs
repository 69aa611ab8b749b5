//! Tests that a host follows the leader, and that unread client streams do not delay its grants.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use blixard_api::v1::console_service_server::{ConsoleService, ConsoleServiceServer};
use blixard_api::v1::host_service_server::{HostService, HostServiceServer};
use blixard_api::v1::{
    AnnounceTunnelRequest, AnnounceTunnelResponse, HostMessage, LogLine, LogsRequest, NetworkMapChange,
    ServerMessage, StateDirRequest, StateDirResponse, WatchNetworkRequest,
};
use blixard_core::ports::BoxStream;
use blixard_core::ports::consensus::{Applied, Consensus, LinearizeError, ProposeError, RaftStatus};
use blixard_host::ServerAccess as _;
use blixard_model::{LogPosition, NodeAddress, NodeId};
use blixard_pki::Authority;
use blixard_server::ConsoleAccess as _;
use futures_util::{StreamExt as _, poll, stream};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_stream::wrappers::WatchStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

use super::ClusterAccess;
use crate::transport::mesh::Mesh;
use crate::transport::peer_listener::incoming;
use crate::transport::peer_listener::tests::{AdmitAll, authority, node};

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

/// A follower's log that only tracks the leader.
struct FollowerLog(watch::Receiver<Option<NodeId>>);

fn raft_status(leader: Option<NodeId>) -> RaftStatus {
    RaftStatus { node: NodeId(2), leader, ..RaftStatus::default() }
}

#[async_trait]
impl Consensus for FollowerLog {
    async fn propose(&self, _: Vec<u8>) -> Result<Applied, ProposeError> {
        std::future::pending().await
    }

    async fn linearize(&self) -> Result<LogPosition, LinearizeError> {
        std::future::pending().await
    }

    async fn linearize_by_lease(&self) -> Result<LogPosition, LinearizeError> {
        self.linearize().await
    }

    fn raft_status(&self) -> RaftStatus {
        raft_status(*self.0.borrow())
    }

    fn raft_statuses(&self) -> BoxStream<'static, RaftStatus> {
        Box::pin(WatchStream::new(self.0.clone()).map(raft_status))
    }
}

/// Node 2's connections to node 1, which listens at `leader`.
fn access(authority: &Authority, leader: SocketAddr) -> ClusterAccess {
    let (_, tls) = watch::channel(Some(node(authority, 2)));
    let address: NodeAddress = leader.to_string().parse().unwrap();
    let mesh = Mesh::new(tls, Arc::new(move |_| Some(address.clone())));
    let log = Arc::new(FollowerLog(watch::channel(Some(NodeId(1))).1));
    ClusterAccess { node: NodeId(2), socket: PathBuf::new(), log, mesh }
}

#[tokio::test]
async fn grant_arrives_despite_unread_console_streams() {
    let authority = authority();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let access = access(&authority, listener.local_addr().unwrap());
    let (incoming, accept) = incoming(listener, node(&authority, 1), Arc::new(AdmitAll));
    let emitted = Arc::new(Semaphore::new(0));
    let leader = Leader { emitted: Arc::clone(&emitted) };
    let server = blixard_raft::grpc::configure_server(Server::builder())
        .add_service(ConsoleServiceServer::new(leader.clone()))
        .add_service(HostServiceServer::new(leader));
    let mut serving = JoinSet::new();
    serving.spawn(accept);
    serving.spawn(async { server.serve_with_incoming(incoming.members).await.unwrap() });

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

#[tokio::test(start_paused = true)]
async fn host_switches_to_new_leader_immediately() {
    let (leader, leaders) = watch::channel(None);
    let (_, tls) = watch::channel(None);
    let mesh = Mesh::new(tls, Arc::new(|_| None));
    let access =
        ClusterAccess { node: NodeId(2), socket: PathBuf::new(), log: Arc::new(FollowerLog(leaders)), mesh };
    let Err(error) = access.connect().await else { panic!("connected without a leader") };
    assert_eq!(error.reason, "no leader is known");

    let mut moved = access.moved();
    let (elected, ()) = tokio::join!(access.connect(), async {
        leader.send_replace(Some(NodeId(1)));
    });
    assert!(elected.is_ok());
    assert!(poll!(&mut moved).is_pending(), "the first elected leader is not a change of leader");
    leader.send_replace(None);
    leader.send_replace(Some(NodeId(3)));
    moved.await;
}
