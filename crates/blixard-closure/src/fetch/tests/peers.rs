//! In-memory peers whose paths are files of zeros, generated on demand.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use blixard_api::v1::closure_service_server::{ClosureService, ClosureServiceServer};
use blixard_api::v1::{FetchRequest, ManifestPart, ManifestRequest, NarPart, fetch_request};
use blixard_convert::manifest_parts;
use blixard_model::{Manifest, NodeId};
use futures_util::{Stream, StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Response, Status, Streaming};

use super::super::PeerAccess;
use crate::nar::{CHUNK, put_string};
use crate::testing::in_memory;

/// Peers that have sent nothing for this long count as blocked.
const REST: Duration = Duration::from_millis(300);

/// The NAR header and trailer around a file of this size.
fn around(bytes: u64) -> (Vec<u8>, Vec<u8>) {
    let (mut head, mut tail) = (Vec::new(), Vec::new());
    for word in ["nix-archive-1", "(", "type", "regular", "contents"] {
        put_string(&mut head, word.as_bytes());
    }
    head.extend(bytes.to_le_bytes());
    tail.resize(usize::try_from(bytes.next_multiple_of(8) - bytes).unwrap(), 0);
    put_string(&mut tail, b")");
    (head, tail)
}

pub(super) fn nar_size(bytes: u64) -> u64 {
    let (head, tail) = around(bytes);
    head.len() as u64 + bytes + tail.len() as u64
}

#[derive(Debug, Default)]
struct Counts {
    connections: AtomicU64,
    streams: AtomicU64,
    /// Bytes that the peer has handed to its connection.
    sent: AtomicU64,
}

/// How a peer responds to a fetch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Behaviour {
    /// Sends the requested paths.
    Honest,
    /// Sends empty parts.
    Empty,
    /// Never responds, like a peer without a free slot.
    Silent,
}

#[derive(Clone)]
struct Peer {
    manifest: Arc<Manifest>,
    counts: Arc<Counts>,
    behaviour: Behaviour,
    changes: watch::Sender<()>,
}

pub(super) struct Peers {
    by_node: BTreeMap<NodeId, Peer>,
    window: u32,
    /// Notified for every part that a peer sends.
    changes: watch::Sender<()>,
    serving: Mutex<JoinSet<Result<(), tonic::transport::Error>>>,
}

impl Peers {
    pub(super) fn of(manifest: &Manifest, count: u64, window: u32) -> Arc<Self> {
        Self::new(manifest, count, window, |_| Behaviour::Honest)
    }

    pub(super) fn that_send_nothing(manifest: &Manifest, window: u32) -> Arc<Self> {
        Self::new(manifest, 1, window, |_| Behaviour::Empty)
    }

    /// All peers send the manifest. Those from `first` on never start serving paths.
    pub(super) fn silent_from(first: NodeId, manifest: &Manifest, count: u64, window: u32) -> Arc<Self> {
        let behaviour = |node: NodeId| if node < first { Behaviour::Honest } else { Behaviour::Silent };
        Self::new(manifest, count, window, behaviour)
    }

    fn new(
        manifest: &Manifest,
        count: u64,
        window: u32,
        behaviour: impl Fn(NodeId) -> Behaviour,
    ) -> Arc<Self> {
        let manifest = Arc::new(manifest.clone());
        let changes = watch::Sender::default();
        let peer = |node| {
            let (manifest, changes) = (Arc::clone(&manifest), changes.clone());
            Peer { manifest, counts: Arc::default(), behaviour: behaviour(node), changes }
        };
        let by_node = (1..=count).map(NodeId).map(|node| (node, peer(node))).collect();
        Arc::new(Self { by_node, window, changes, serving: Mutex::default() })
    }

    pub(super) fn sent(&self) -> u64 {
        self.by_node.values().map(|peer| peer.counts.sent.load(Ordering::SeqCst)).sum()
    }

    /// Waits until all peers are blocked.
    pub(super) async fn at_rest(&self) {
        let mut changes = self.changes.subscribe();
        while tokio::time::timeout(REST, changes.changed()).await.is_ok() {}
    }

    pub(super) fn streams(&self, node: NodeId) -> u64 {
        self.by_node[&node].counts.streams.load(Ordering::SeqCst)
    }

    pub(super) fn connections(&self, node: NodeId) -> u64 {
        self.by_node[&node].counts.connections.load(Ordering::SeqCst)
    }
}

#[async_trait]
impl PeerAccess for Peers {
    async fn channel(&self, node: NodeId) -> Result<Channel, String> {
        let peer = self.by_node[&node].clone();
        peer.counts.connections.fetch_add(1, Ordering::SeqCst);
        let endpoint = Endpoint::from_static("http://peer")
            .initial_stream_window_size(self.window)
            .initial_connection_window_size(self.window);
        let (channel, incoming) = in_memory(&endpoint);
        let server = Server::builder().add_service(ClosureServiceServer::new(peer));
        self.serving.lock().spawn(server.serve_with_incoming(incoming));
        Ok(channel)
    }
}

type Parts<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl ClosureService for Peer {
    type ManifestStream = Parts<ManifestPart>;
    type FetchStream = Parts<NarPart>;

    async fn manifest(&self, _: Request<ManifestRequest>) -> Result<Response<Self::ManifestStream>, Status> {
        let parts = manifest_parts(&self.manifest).into_iter().map(Ok);
        Ok(Response::new(Box::pin(stream::iter(parts))))
    }

    async fn fetch(
        &self,
        request: Request<Streaming<FetchRequest>>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        self.counts.streams.fetch_add(1, Ordering::SeqCst);
        if self.behaviour == Behaviour::Silent {
            return std::future::pending().await;
        }
        let (manifest, counts) = (Arc::clone(&self.manifest), Arc::clone(&self.counts));
        let empty = self.behaviour == Behaviour::Empty;
        let changes = self.changes.clone();
        let parts = request.into_inner().flat_map(move |request| {
            let (counts, changes) = (Arc::clone(&counts), changes.clone());
            let wanted = match request.map(|request| request.request) {
                Ok(Some(fetch_request::Request::Want(path))) => Some(path),
                _ => None,
            };
            let of = |path: u32| {
                let nar_size = manifest.records()[path as usize].nar_size;
                if empty { nothing(path).boxed() } else { stream::iter(nar(path, nar_size)).boxed() }
            };
            let parts = wanted.map_or_else(|| stream::empty().boxed(), of);
            parts.map(move |part: NarPart| {
                counts.sent.fetch_add(part.data.len() as u64, Ordering::SeqCst);
                changes.send_replace(());
                Ok(part)
            })
        });
        Ok(Response::new(Box::pin(parts)))
    }
}

fn nothing(path: u32) -> impl Stream<Item = NarPart> {
    stream::repeat_with(move || NarPart { path, data: Vec::new().into(), last: false })
}

/// The NAR of a file of zeros, a chunk at a time.
fn nar(path: u32, nar_size: u64) -> impl Iterator<Item = NarPart> {
    // Padding makes the size of the NAR framing vary.
    let bytes = (0..=16).map(|less| nar_size - self::nar_size(0) - less);
    let bytes = bytes.into_iter().find(|bytes| self::nar_size(*bytes) == nar_size).unwrap();
    let (head, tail) = around(bytes);
    let part = move |data: Vec<u8>, last| NarPart { path, data: data.into(), last };
    let chunks = (0..bytes.div_ceil(CHUNK as u64)).map(move |chunk| {
        let left = bytes - chunk * CHUNK as u64;
        part(vec![0; usize::try_from(left).unwrap().min(CHUNK)], false)
    });
    [part(head, false)].into_iter().chain(chunks).chain([part(tail, true)])
}
