//! Spreads requests for blocks over the peers. They share one queue. If a connection breaks, only its
//! unanswered requests are repeated.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use blixard_api::v1::block_request::{Describe, Request};
use blixard_api::v1::block_service_client::BlockServiceClient;
use blixard_api::v1::{BlockRequest, BlockResponse};
use blixard_convert::manifest_request;
use blixard_core::store::delta::{BLOCK_BYTES, LinkSpeed};
use blixard_core::store::transfer::{PathIndex, PeerFault, PeerRetry};
use blixard_model::{ClosureRef, NodeId};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::DeltaError;
use crate::fetch::{PeerAccess, broken, connect};
use crate::limits::{ANSWER_MAX, STALLED_AFTER, Throttle};
use crate::nar::CHUNK;
use crate::serve::blocks::payload_bytes;

/// Blocks are written in order, so the slowest peer sets the pace of all. A peer gets no more requests while its
/// responses take this many times longer than another's.
const SLOWNESS_MAX: u32 = 4;

/// The sources have everything that a relay has, so a busy or unreachable relay is not worth a long wait.
const RELAY_OPEN_TIMEOUT: Duration = Duration::from_secs(3);

/// How to reach the closure on its peers.
#[derive(Clone)]
pub(super) struct ClosurePeers {
    pub(super) closure: ClosureRef,
    pub(super) access: Arc<dyn PeerAccess>,
    pub(super) throttle: Throttle,
    /// Whether the peer may still be fetching the closure.
    pub(super) is_relay: bool,
}

struct Call {
    request: BlockRequest,
    reply: oneshot::Sender<BlockResponse>,
}

struct Shared {
    link: ClosurePeers,
    calls: mpsc::UnboundedSender<Call>,
    queue: tokio::sync::Mutex<mpsc::UnboundedReceiver<Call>>,
    usable_peers: watch::Sender<usize>,
    /// The moving average of the time per response, for each connected peer that has sent blocks.
    response_times: watch::Sender<BTreeMap<NodeId, Duration>>,
    received_bytes: AtomicU64,
}

impl Shared {
    async fn next_call(&self, node: NodeId) -> Option<Call> {
        let keeps_up = |times: &BTreeMap<NodeId, Duration>| {
            times.get(&node).is_none_or(|&time| times.values().all(|&other| time <= other * SLOWNESS_MAX))
        };
        drop(self.response_times.subscribe().wait_for(keeps_up).await);
        self.queue.lock().await.recv().await
    }

    fn record_response(&self, node: NodeId, waited: Duration) {
        self.response_times.send_modify(|times| {
            times.entry(node).and_modify(|average| *average = (*average * 3 + waited) / 4).or_insert(waited);
        });
    }
}

/// Dropping the pool closes its streams, which frees the peers' upload slots.
pub(super) struct Pool {
    shared: Arc<Shared>,
    /// The number of requests that the peers work on at once.
    pub(super) capacity: usize,
    per_peer: usize,
    _peers: JoinSet<()>,
}

impl Pool {
    pub(super) fn start(link: ClosurePeers, nodes: &[NodeId], per_peer: usize) -> Self {
        let (calls, queue) = mpsc::unbounded_channel();
        let usable_peers = watch::Sender::new(nodes.len());
        let shared = Arc::new(Shared {
            link,
            calls,
            queue: queue.into(),
            usable_peers,
            response_times: watch::Sender::default(),
            received_bytes: 0.into(),
        });
        let peer = |&node| Peer {
            shared: Arc::clone(&shared),
            node,
            window: per_peer,
            pending: VecDeque::new(),
            failures: 0,
        };
        let peers = nodes.iter().map(peer).map(Peer::run).collect();
        Self { shared, capacity: per_peer * nodes.len(), per_peer, _peers: peers }
    }

    pub(super) fn for_relay(&self, node: NodeId) -> Self {
        Self::start(ClosurePeers { is_relay: true, ..self.shared.link.clone() }, &[node], self.per_peer)
    }

    /// Fails all unanswered and later calls.
    pub(super) fn abandon(&self) {
        self.shared.usable_peers.send_replace(0);
    }

    /// Offers to relay a file, and returns the host that relays it to this one.
    pub(super) async fn offer_relay(&self, path: PathIndex) -> Result<Option<NodeId>, DeltaError> {
        let request = Some(Request::Describe(Describe {}));
        let response = self.send(BlockRequest { path, request, offer_relay: true, partial: false }).await?;
        Ok(response.relay.map(NodeId))
    }

    /// The response is not compressed, and has the requested number of hashes or blocks.
    pub(super) async fn call(&self, path: PathIndex, request: Request) -> Result<BlockResponse, DeltaError> {
        self.send(BlockRequest { path, request: Some(request), ..BlockRequest::default() }).await
    }

    async fn send(&self, request: BlockRequest) -> Result<BlockResponse, DeltaError> {
        let (reply, response) = oneshot::channel();
        if *self.shared.usable_peers.borrow() > 0 {
            let _ = self.shared.calls.send(Call { request, reply });
        }
        let mut usable_peers = self.shared.usable_peers.subscribe();
        tokio::select! {
            biased;
            response = response => response.map_err(|_| DeltaError::NoPeers),
            _ = usable_peers.wait_for(|&count| count == 0) => Err(DeltaError::NoPeers),
        }
    }

    pub(super) fn received_bytes(&self) -> u64 {
        self.shared.received_bytes.load(Ordering::Relaxed)
    }
}

struct Peer {
    shared: Arc<Shared>,
    node: NodeId,
    window: usize,
    pending: VecDeque<Call>,
    /// Since the last response.
    failures: u32,
}

impl Peer {
    async fn run(mut self) {
        loop {
            let Err(fault) = self.stream().await;
            for call in self.pending.drain(..) {
                let _ = self.shared.calls.send(call);
            }
            self.shared.response_times.send_if_modified(|times| times.remove(&self.node).is_some());
            self.failures += 1;
            tracing::info!(node = %self.node, %fault, "the stream of blocks failed");
            let retry = if self.shared.link.is_relay {
                PeerRetry::Dropped
            } else {
                PeerRetry::after(&fault, self.failures)
            };
            let PeerRetry::Again { after_ms } = retry else {
                return self.shared.usable_peers.send_modify(|count| *count = count.saturating_sub(1));
            };
            tokio::time::sleep(Duration::from_millis(after_ms)).await;
        }
    }

    /// Works on the queue until the stream fails.
    async fn stream(&mut self) -> Result<!, PeerFault> {
        let Shared { link, received_bytes, .. } = &*self.shared;
        let silent = |_| PeerFault::Broken("the peer does not respond".to_owned());
        let (requests, outgoing) = mpsc::unbounded_channel();
        let _ = requests.send(BlockRequest {
            request: manifest_request(&link.closure).closure.map(Request::Closure),
            partial: link.is_relay,
            ..BlockRequest::default()
        });
        let open_timeout = if link.is_relay { RELAY_OPEN_TIMEOUT } else { ANSWER_MAX };
        let channel =
            timeout(open_timeout, connect(link.access.as_ref(), self.node)).await.map_err(silent)??;
        let mut client = BlockServiceClient::new(channel).max_decoding_message_size(CHUNK + 1024);
        // No call is taken before the peer has granted an upload slot.
        let opened = timeout(open_timeout, client.read(UnboundedReceiverStream::new(outgoing))).await;
        let mut responses = opened.map_err(silent)?.map_err(broken)?.into_inner();
        let (mut speed, mut waiting_since) = (LinkSpeed::default(), Instant::now());
        loop {
            tokio::select! {
                Some(mut call) = self.shared.next_call(self.node), if self.pending.len() < self.window => {
                    if let Some(Request::Blocks(blocks)) = &mut call.request.request {
                        blocks.compress = speed.gains_from_compression();
                    }
                    if self.pending.is_empty() {
                        waiting_since = Instant::now();
                    }
                    let _ = requests.send(call.request.clone());
                    self.pending.push_back(call);
                }
                response = timeout_at(waiting_since + STALLED_AFTER, responses.message()), if !self.pending.is_empty() => {
                    let response = response.map_err(silent)?.map_err(broken)?;
                    let response = response.ok_or_else(|| PeerFault::Broken("the peer closed the stream".to_owned()))?;
                    received_bytes.fetch_add(payload_bytes(&response) as u64, Ordering::Relaxed);
                    link.throttle.wait(payload_bytes(&response)).await;
                    if !response.data.is_empty() {
                        speed.record(response.data.len(), waiting_since.elapsed());
                        self.shared.record_response(self.node, waiting_since.elapsed());
                    }
                    deliver(&mut self.pending, response)?;
                    (self.failures, waiting_since) = (0, Instant::now());
                }
            }
        }
    }
}

/// Completes the oldest call, unless the response does not fit its request.
fn deliver(pending: &mut VecDeque<Call>, mut response: BlockResponse) -> Result<(), PeerFault> {
    let (hashes, bytes) = match pending.front().and_then(|call| call.request.request.as_ref()) {
        Some(Request::Hashes(hashes)) => (hashes.count as usize, 0),
        Some(Request::Blocks(blocks)) => (0, blocks.numbers.len() * BLOCK_BYTES),
        _ => (0, 0),
    };
    if std::mem::take(&mut response.compressed) {
        let invalid = |error| PeerFault::Lied(format!("cannot decompress blocks: {error}"));
        response.data = zstd::bulk::decompress(&response.data, bytes).map_err(invalid)?.into();
    }
    if (response.hashes.len(), response.data.len()) != (hashes, bytes) {
        return Err(PeerFault::Lied("a response does not have the requested size".to_owned()));
    }
    if let Some(call) = pending.pop_front() {
        let _ = call.reply.send(response);
    }
    Ok(())
}
