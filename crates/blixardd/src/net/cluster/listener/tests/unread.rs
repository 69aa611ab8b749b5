//! What people leave unread holds up nothing that keeps guests running.

use std::path::PathBuf;

use blixard_core::ports::consensus::{Applied, Consensus, LinearizeError, ProposeError, RaftStatus};
use blixard_core::ports::{BoxFuture, BoxStream};
use blixard_host::ServerAccess as _;
use blixard_proto::v1::console_service_server::{ConsoleService, ConsoleServiceServer};
use blixard_proto::v1::host_service_server::{HostService, HostServiceServer};
use blixard_proto::v1::{HostMessage, LogLine, LogsRequest, ServerMessage};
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

/// So many lines of this size are what one stream may have on its way unread (4 MiB), and two streams are what a connection
/// may have.
const LINES: u32 = 64;
const LINE_BYTES: usize = 64 << 10;

/// Nothing here takes that long.
const LIMIT: Duration = Duration::from_secs(30);

/// The leader, on whose console is more than fits on a connection, and which grants at once.
#[derive(Clone)]
struct Leader {
    /// A permit for each line that was said.
    said: Arc<Semaphore>,
}

#[tonic::async_trait]
impl ConsoleService for Leader {
    type LinesStream = BoxStream<'static, Result<LogLine, Status>>;

    async fn lines(&self, _: Request<LogsRequest>) -> Result<Response<Self::LinesStream>, Status> {
        let said = Arc::clone(&self.said);
        let lines = stream::iter(0..2 * LINES).map(move |_| {
            said.add_permits(1);
            Ok(LogLine { at_ms: 1, text: "x".repeat(LINE_BYTES) })
        });
        Ok(Response::new(Box::pin(lines)))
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
}

/// The log of a server that follows node 1, and is asked for nothing else.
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

    fn standings(&self) -> BoxStream<'static, RaftStatus> {
        Box::pin(stream::iter([self.raft_status()]).chain(stream::pending()))
    }
}

/// The way of node 2 to the others, of which node 1 is at the bed.
fn access(bed: &Bed) -> ClusterAccess {
    let (_, tls) = watch::channel(Some(node(&bed.authority, 2)));
    let address: NodeAddress = bed.address.to_string().parse().unwrap();
    let mesh = Mesh::new(tls, Arc::new(move |_| Some(address.clone())));
    let local = LocalNode { node: NodeId(2), socket: PathBuf::new() };
    ClusterAccess { local, log: Arc::new(Follower), mesh }
}

#[tokio::test]
async fn a_grant_arrives_while_nobody_reads_two_long_consoles() {
    let mut bed = bed().await;
    let access = access(&bed);
    let said = Arc::new(Semaphore::new(0));
    let leader = Leader { said: Arc::clone(&said) };
    let members = std::mem::replace(&mut bed.incoming.members, ReceiverStream::new(mpsc::channel(1).1));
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
    // The next one is asked for once so many are on their way.
    let full = timeout(LIMIT, said.acquire_many(2 * (LINES + 1))).await;
    full.expect("less may be on its way than was thought here").unwrap().forget();

    let mut host = access.connect().await.unwrap();
    let attended = timeout(LIMIT, host.attend(stream::pending::<HostMessage>())).await;
    let mut answers = attended.expect("a stream").unwrap().into_inner();
    let granted = timeout(LIMIT, answers.message()).await.expect("the grant waits for who reads consoles");
    assert_eq!(granted.unwrap(), Some(ServerMessage::default()));
    drop(unread);
}
