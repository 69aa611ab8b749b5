//! The simulated network. It can delay or lose messages and cut links in one or both directions.
//!
//! On a connection, messages arrive whole and in order. Once one is lost, nothing more arrives, and both ends notice
//! after a delay, as with TCP. A node that is down refuses connections immediately. The network keeps a digest of
//! everything delivered, which is used to compare two runs.

mod carry;
mod serve;
mod stream;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use blixard_core::ports::BoxFuture;
use blixard_core::ports::peer::{
    Incoming, Outgoing, PeerAddress, PeerCall, PeerError, PeerTransport, SharedPeerTransport,
};
use blixard_model::NodeId;
use bytes::Bytes;
use futures_util::StreamExt as _;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, oneshot};

use crate::rng::SeededRng;
use carry::{Connection, Stamped, pumped, received};
pub(crate) use serve::serve;
pub(crate) use stream::End;

/// Clones share the same network.
#[derive(Debug, Clone)]
pub struct Net(Arc<Mutex<Inner>>);

#[derive(Debug)]
struct Inner {
    inboxes: BTreeMap<NodeId, mpsc::UnboundedSender<Delivery>>,
    links: BTreeMap<(NodeId, NodeId), Link>,
    rng: SeededRng,
    digest: u64,
    delivered: u64,
}

/// One direction between two nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Link {
    pub cut: bool,
    /// Minimum and maximum message delay, in milliseconds.
    pub delay: (u64, u64),
    /// Messages lost per thousand.
    pub loses: u64,
}

impl Default for Link {
    fn default() -> Self {
        Self { cut: false, delay: (1, 5), loses: 0 }
    }
}

/// A request to a node.
enum Delivery {
    Call { from: NodeId, call: PeerCall, message: Stamped, answer: oneshot::Sender<Answer> },
    Append { messages: Incoming, answers: mpsc::UnboundedSender<Stamped>, back: Connection },
    Snapshot { from: NodeId, pieces: Incoming, answer: oneshot::Sender<Answer> },
    Stream { end: End },
}

/// A response in flight, or `None` if it was lost.
type Answer = Option<Result<Stamped, PeerError>>;

impl Net {
    /// Creates a network whose delays and losses are drawn from `rng`.
    pub fn new(rng: SeededRng) -> Self {
        let (inboxes, links) = (BTreeMap::new(), BTreeMap::new());
        Self(Arc::new(Mutex::new(Inner { inboxes, links, rng, digest: 0, delivered: 0 })))
    }

    /// Returns the transport that the node `from` uses.
    pub fn transport(&self, from: NodeId) -> SharedPeerTransport {
        Arc::new(NetTransport { net: self.clone(), from })
    }

    /// Changes one direction of a link.
    pub fn change(&self, from: NodeId, to: NodeId, change: impl FnOnce(&mut Link)) {
        change(self.lock().links.entry((from, to)).or_default());
    }

    /// Removes all faults from all links.
    pub fn heal(&self) {
        self.lock().links.clear();
    }

    /// Returns whether `to` is up and the link is open in both directions.
    pub(crate) fn is_open(&self, from: NodeId, to: NodeId) -> bool {
        self.inbox(from, &PeerAddress { node: to, address: String::new() }).is_ok()
    }

    /// Returns the number of delivered messages and a digest of their contents and arrival times.
    pub fn digest(&self) -> (u64, u64) {
        let inner = self.lock();
        (inner.delivered, inner.digest)
    }

    /// Takes a node off the network.
    pub(crate) fn unplug(&self, node: NodeId) {
        self.lock().inboxes.remove(&node);
    }

    fn plug(&self, node: NodeId) -> mpsc::UnboundedReceiver<Delivery> {
        // Bounded in practice: each peer either waits for responses or fills a bounded stream.
        let (inbox, deliveries) = mpsc::unbounded_channel();
        self.lock().inboxes.insert(node, inbox);
        deliveries
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }

    /// Stamps a message with its arrival time. Returns `None` if it is lost.
    fn send(&self, from: NodeId, to: NodeId, message: Bytes) -> Option<Stamped> {
        let inner = self.lock();
        let link = inner.links.get(&(from, to)).copied().unwrap_or_default();
        let delay = inner.rng.millis(link.delay.0, link.delay.1);
        let lost = link.cut || inner.rng.chance(link.loses);
        (!lost).then(|| Stamped { message, at: now() + delay })
    }

    /// Waits for a message's arrival time. Returns `None` if the link is cut by then.
    async fn arrive(&self, from: NodeId, to: NodeId, stamped: Stamped) -> Option<Bytes> {
        tokio::time::sleep(stamped.at.saturating_sub(now())).await;
        let mut inner = self.lock();
        if inner.links.get(&(from, to)).is_some_and(|link| link.cut) {
            return None;
        }
        inner.delivered += 1;
        let at = u64::try_from(now().as_micros()).unwrap_or(u64::MAX);
        let mut digest = inner.digest ^ from.0 ^ (to.0 << 8) ^ at;
        for byte in &stamped.message {
            digest = (digest ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
        inner.digest = digest;
        Some(stamped.message)
    }

    /// Sleeps for the time it takes to detect a dead connection.
    async fn silence(&self) {
        let wait = self.lock().rng.millis(200, 600);
        tokio::time::sleep(wait).await;
    }

    fn inbox(&self, from: NodeId, peer: &PeerAddress) -> Result<mpsc::UnboundedSender<Delivery>, PeerError> {
        let inner = self.lock();
        let cut = |from, to| inner.links.get(&(from, to)).is_some_and(|link| link.cut);
        let reason = if cut(from, peer.node) || cut(peer.node, from) {
            "the link is cut"
        } else {
            match inner.inboxes.get(&peer.node) {
                Some(inbox) => return Ok(inbox.clone()),
                None => "the peer is not listening",
            }
        };
        Err(PeerError::Unreachable { node: peer.node, reason: reason.to_owned() })
    }
}

fn now() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}

fn broken(node: NodeId) -> PeerError {
    PeerError::Broken { node, reason: "the connection timed out".to_owned() }
}

#[derive(Debug)]
struct NetTransport {
    net: Net,
    from: NodeId,
}

impl NetTransport {
    /// Waits for a response, which may have been lost.
    async fn answered(
        net: Net,
        link: (NodeId, NodeId),
        answer: oneshot::Receiver<Answer>,
    ) -> Result<Bytes, PeerError> {
        let (me, peer) = link;
        match answer.await {
            Ok(Some(Ok(stamped))) => {
                if let Some(message) = net.arrive(peer, me, stamped).await {
                    return Ok(message);
                }
            }
            Ok(Some(Err(refused))) => return Err(refused),
            Ok(None) | Err(_) => {}
        }
        net.silence().await;
        Err(broken(peer))
    }
}

impl PeerTransport for NetTransport {
    fn append(
        &self,
        peer: &PeerAddress,
        messages: Outgoing,
    ) -> BoxFuture<'static, Result<Incoming, PeerError>> {
        let (net, me, node) = (self.net.clone(), self.from, peer.node);
        let inbox = self.net.inbox(me, peer);
        Box::pin(async move {
            let inbox = inbox?;
            let there = Connection::new(net.clone(), me, node);
            let back = there.reverse();
            let (answers, arriving) = mpsc::unbounded_channel();
            let (pump, messages) = pumped(messages, there);
            let delivery = Delivery::Append { messages, answers, back: back.clone() };
            inbox.send(delivery).map_err(|_| broken(node))?;
            Ok(received(arriving, back, Some(pump)))
        })
    }

    fn call(
        &self,
        peer: &PeerAddress,
        call: PeerCall,
        message: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let (net, from, node) = (self.net.clone(), self.from, peer.node);
        let inbox = self.net.inbox(from, peer);
        Box::pin(async move {
            let inbox = inbox?;
            let (answer, answered) = oneshot::channel();
            if let Some(message) = net.send(from, node, message) {
                inbox.send(Delivery::Call { from, call, message, answer }).map_err(|_| broken(node))?;
            }
            Self::answered(net, (from, node), answered).await
        })
    }

    fn send_snapshot(
        &self,
        peer: &PeerAddress,
        pieces: Outgoing,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let (net, from, node) = (self.net.clone(), self.from, peer.node);
        let inbox = self.net.inbox(from, peer);
        Box::pin(async move {
            let inbox = inbox?;
            let (answer, answered) = oneshot::channel();
            let there = Connection::new(net.clone(), from, node);
            let (pump, pieces) = pumped(pieces.boxed(), there);
            inbox.send(Delivery::Snapshot { from, pieces, answer }).map_err(|_| broken(node))?;
            let answer = Self::answered(net, (from, node), answered).await;
            drop(pump);
            answer
        })
    }
}
