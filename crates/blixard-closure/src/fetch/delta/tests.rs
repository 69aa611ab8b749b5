//! Rebuilds files from peers that serve a temporary file on loopback.

use std::assert_matches;
use std::path::PathBuf;

use async_trait::async_trait;
use blixard_api::v1::block_service_server::{BlockService, BlockServiceServer};
use blixard_api::v1::{BlockRequest, BlockResponse};
use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use tokio::task::JoinSet;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Server};
use tonic::{Response, Status, Streaming};

use super::*;
use crate::PeerAccess;
use crate::fetch::tests::closure;
use crate::limits::Throttle;
use crate::nar::unpack::Unpacker;
use crate::serve::blocks::respond;
use crate::testing::Monotonic;

#[derive(Clone, Copy, PartialEq)]
enum Behaviour {
    Honest,
    /// Compresses even on a fast link.
    Compresses,
    /// Closes each stream after one response.
    Disconnects,
    Truncates,
    /// Sends data that decompresses to more than was requested.
    Inflates,
    /// Never grants an upload slot.
    Busy,
}
use Behaviour::*;

struct Peer(PathBuf, Behaviour);

#[tonic::async_trait]
impl BlockService for Peer {
    type ReadStream = BoxStream<'static, Result<BlockResponse, Status>>;

    async fn read(
        &self,
        request: tonic::Request<Streaming<BlockRequest>>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        let (path, behaviour) = (self.0.clone(), self.1);
        let count = match behaviour {
            Busy => return std::future::pending().await,
            Disconnects => 1,
            _ => usize::MAX,
        };
        let responses = request.into_inner().skip(1).take(count).map(move |request| {
            let mut request = request?.request;
            if let Some(Request::Blocks(blocks)) = &mut request {
                blocks.compress = matches!(behaviour, Compresses | Inflates);
            }
            let mut response = respond(&path, request)?;
            match behaviour {
                Truncates => response.data.truncate(1),
                Inflates => response.data = response.data.repeat(2).into(),
                _ => {}
            }
            Ok(response)
        });
        Ok(Response::new(responses.boxed()))
    }
}

#[async_trait]
impl PeerAccess for Vec<Channel> {
    async fn channel(&self, node: NodeId) -> Result<Channel, String> {
        Ok(self[usize::try_from(node.0).unwrap()].clone())
    }
}

/// A distinct block for each number.
fn blocks(numbers: impl IntoIterator<Item = u32>) -> Vec<u8> {
    numbers.into_iter().map(|number| number.to_le_bytes().repeat(1024)).collect::<Vec<_>>().concat()
}

/// Checks that `new` arrives intact, and returns the bytes that were received for it.
async fn transfer(old: Option<&[u8]>, new: &[u8], peers: &[Behaviour]) -> Result<u64, DeltaError> {
    transfer_with_relay(old, new, peers, None).await
}

/// The result does not count the bytes from the relay.
async fn transfer_with_relay(
    old: Option<&[u8]>,
    new: &[u8],
    peers: &[Behaviour],
    relay: Option<Behaviour>,
) -> Result<u64, DeltaError> {
    let dir = tempfile::tempdir().unwrap();
    let write =
        |name, data| std::fs::write(dir.path().join(name), data).map(|()| dir.path().join(name)).unwrap();
    let base = old.map(|old| Arc::new(Base::open(&write("old", old)).unwrap().unwrap()));
    let (mut servers, mut channels) = (JoinSet::new(), Vec::new());
    for &behaviour in peers.iter().chain(&relay) {
        let incoming = TcpIncoming::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let url = format!("http://{}", incoming.local_addr().unwrap());
        channels.push(Channel::from_shared(url).unwrap().connect_lazy());
        let service = BlockServiceServer::new(Peer(write("new", new), behaviour));
        servers.spawn(Server::builder().add_service(service).serve_with_incoming(incoming));
    }
    let nodes: Vec<_> = (0..).map(NodeId).take(peers.len()).collect();
    let link = ClosurePeers {
        closure: closure(1, 1).closure_ref().unwrap(),
        access: Arc::new(channels),
        throttle: Throttle::new(None, Arc::new(Monotonic)),
        is_relay: false,
    };
    let (pool, file) =
        (Pool::start(link, &nodes, 2), RemoteFile { path: 0, size: new.len() as u64, executable: false });
    let ((parts, queue), source) = (mpsc::channel(1), base.clone());
    let store = std::fs::File::open(dir.path()).unwrap().into();
    let rebuilt = tokio::task::spawn_blocking(move || {
        let mut unpacker = Unpacker::new(&store, "rebuilt", u64::MAX);
        unpacker.take(Piece::File { name: b"", executable: false, size: file.size }).unwrap();
        rebuild::assemble(file.size, source.as_deref(), queue, |order| match order {
            ImporterOrder::Copy(extent) => unpacker.copy(extent).map_err(io::Error::other),
            ImporterOrder::Piece(piece) => unpacker.take(piece).map_err(io::Error::other),
            other => panic!("{other:?}"),
        })
    });
    let sources = Sources::new(&pool, relay.map(|_| NodeId(peers.len() as u64)));
    rebuild::download(&sources, file, base.as_deref(), parts).await?;
    rebuilt.await.unwrap()?;
    assert!(std::fs::read(dir.path().join("rebuilt")).unwrap() == new, "the rebuilt file differs");
    Ok(pool.received_bytes())
}

#[tokio::test]
async fn only_hashes_and_new_blocks_are_sent() {
    let new = blocks((2000..4200).chain(9000..9100).chain((0..2000).rev()));
    assert_eq!(transfer(Some(&blocks(0..4200)), &new, &[Honest; 3]).await.unwrap(), 4300 * 8 + 100 * 4096);
}

#[tokio::test]
async fn partial_last_blocks_are_rebuilt_exactly() {
    let data = blocks([1, 2, 0]);
    for (old, new, sent) in [(5000, 5000, 0), (5000, 8192, 1), (8192, 4097, 1), (8193, 12288, 0), (0, 1, 1)] {
        let bytes = transfer(Some(&data[..old]), &data[..new], &[Honest]).await.unwrap();
        assert_eq!(bytes / 4096, sent, "{old} {new}");
    }
}

#[tokio::test]
async fn compressed_blocks_are_restored() {
    assert!(transfer(None, &blocks(0..200), &[Compresses]).await.unwrap() < 20 * 4096);
}

#[tokio::test]
async fn broken_streams_resume_without_repeating_blocks() {
    assert_eq!(transfer(None, &blocks(0..300), &[Disconnects]).await.unwrap(), 300 * 4096);
}

#[tokio::test]
async fn other_peer_replaces_a_faulty_or_busy_one() {
    transfer(None, &blocks(0..1000), &[Truncates, Inflates, Busy, Honest]).await.unwrap();
}

#[tokio::test]
async fn transfer_ends_without_a_usable_peer() {
    assert_matches!(transfer(None, &blocks(0..10), &[Truncates, Inflates]).await, Err(DeltaError::NoPeers));
}

#[tokio::test]
async fn long_run_may_end_in_the_padding_of_the_base() {
    let data = blocks((0..20).rev());
    assert_eq!(transfer(Some(&data[..data.len() - 9]), &data, &[Honest]).await.unwrap(), 20 * 8);
}

#[tokio::test]
async fn source_sends_only_what_the_relay_does_not() {
    for (relay, from_source) in [(Honest, 0), (Disconnects, 64), (Truncates, 128), (Busy, 128)] {
        let bytes = transfer_with_relay(None, &blocks(0..128), &[Honest], Some(relay)).await.unwrap();
        assert_eq!(bytes / 4096, from_source);
    }
}
