//! An in-process peer network that can cut links and delay or lose messages.
//!
//! A cut link ends its streams and calls with an error, like a real transport that detects silence.

pub mod contract;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use blixard_core::ports::BoxFuture;
use blixard_core::ports::peer::{
    Incoming, Outgoing, PeerAddress, PeerCall, PeerError, PeerRefusal, PeerTransport, ReceivedMessages,
    SenderGone, SharedPeerEndpoint, SharedPeerTransport,
};
use blixard_model::NodeId;
use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

/// Carries bytes between nodes. Clones share the same hub.
#[derive(Clone, Default)]
pub struct PeerHub(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    endpoints: BTreeMap<NodeId, SharedPeerEndpoint>,
    links: BTreeMap<(NodeId, NodeId), watch::Sender<Link>>,
    calls: BTreeMap<(NodeId, PeerCall), u64>,
    snapshots: u64,
    bad_snapshots: bool,
}

/// One direction between two nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Link {
    cut: bool,
    delay: Duration,
    /// Every nth message is lost, which breaks its stream or call.
    loses_each: Option<u64>,
    carried: u64,
    /// Incremented to break all streams and calls that are open on the link.
    breaks: u64,
}

impl std::fmt::Debug for PeerHub {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("PeerHub")
    }
}

impl PeerHub {
    /// Returns the transport that the node `from` uses.
    pub fn transport(&self, from: NodeId) -> SharedPeerTransport {
        Arc::new(HubTransport { hub: self.clone(), from })
    }

    /// Makes a node reachable.
    pub fn plug(&self, node: NodeId, endpoint: SharedPeerEndpoint) {
        self.lock().endpoints.insert(node, endpoint);
    }

    /// Removes a node and breaks all its streams and calls, as if its process were killed.
    pub fn unplug(&self, node: NodeId) {
        let mut inner = self.lock();
        inner.endpoints.remove(&node);
        for ((from, to), link) in &inner.links {
            if *from == node || *to == node {
                link.send_modify(|link| link.breaks += 1);
            }
        }
    }

    /// Cuts the link in both directions.
    pub fn cut(&self, one: NodeId, other: NodeId) {
        self.cut_way(one, other);
        self.cut_way(other, one);
    }

    /// Cuts the link in one direction only.
    pub fn cut_way(&self, from: NodeId, to: NodeId) {
        self.change(from, to, |link| link.cut = true);
    }

    /// Removes all faults from the link, in both directions.
    pub fn heal(&self, one: NodeId, other: NodeId) {
        for (from, to) in [(one, other), (other, one)] {
            self.change(from, to, |link| {
                *link = Link { breaks: link.breaks, carried: link.carried, ..Link::default() }
            });
        }
    }

    /// Delays every message in one direction.
    pub fn delay(&self, from: NodeId, to: NodeId, delay: Duration) {
        self.change(from, to, |link| link.delay = delay);
    }

    /// Loses every nth message in one direction, and breaks the stream that carried it.
    pub fn lose(&self, from: NodeId, to: NodeId, each: u64) {
        self.change(from, to, |link| link.loses_each = Some(each));
    }

    /// Sets whether snapshots arrive with one corrupted byte.
    pub fn damage_snapshots(&self, damaged: bool) {
        self.lock().bad_snapshots = damaged;
    }

    /// Returns how many calls of this kind were made to the node.
    pub fn calls(&self, to: NodeId, call: PeerCall) -> u64 {
        self.lock().calls.get(&(to, call)).copied().unwrap_or_default()
    }

    /// Returns how many snapshot transfers were started.
    pub fn snapshots(&self) -> u64 {
        self.lock().snapshots
    }

    fn change(&self, from: NodeId, to: NodeId, change: impl FnOnce(&mut Link)) {
        self.link(from, to).send_modify(change);
    }

    fn link(&self, from: NodeId, to: NodeId) -> watch::Sender<Link> {
        self.lock().links.entry((from, to)).or_default().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }
}

/// One direction of an open connection.
struct Channel {
    link: watch::Sender<Link>,
    breaks: u64,
    /// The node that errors name: the peer of the side that sees the error.
    peer: NodeId,
}

impl Channel {
    fn broken(&self) -> PeerError {
        PeerError::Broken { node: self.peer, reason: "the link is cut".to_owned() }
    }

    async fn carry(&self) -> Result<(), PeerError> {
        let mut lost = false;
        self.link.send_modify(|link| {
            link.carried += 1;
            lost = link.loses_each.is_some_and(|each| link.carried.is_multiple_of(each));
        });
        let Link { cut, delay, breaks, .. } = *self.link.borrow();
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        if cut || lost || breaks != self.breaks { Err(self.broken()) } else { Ok(()) }
    }

    /// Waits until the link is cut or broken.
    async fn breaks(&self) -> PeerError {
        let mut seen = self.link.subscribe();
        // Cannot fail: `self` holds the sender.
        drop(seen.wait_for(|link| link.cut || link.breaks != self.breaks).await);
        self.broken()
    }
}

/// Forwards messages until the link breaks.
fn through_channel(messages: Incoming, way: Channel) -> Incoming {
    stream::unfold(Some((messages, way)), |open| async move {
        let (mut messages, way) = open?;
        let next = tokio::select! {
            biased;
            broken = way.breaks() => Some(Err(broken)),
            next = messages.next() => next,
        };
        let passed = match next? {
            Ok(message) => way.carry().await.map(|()| message),
            Err(error) => Err(error),
        };
        let open = passed.is_ok().then_some((messages, way));
        Some((passed, open))
    })
    .boxed()
}

/// Returns the messages as the receiver sees them.
fn arriving(messages: Outgoing, way: Channel) -> ReceivedMessages {
    let gone = |broken: PeerError| SenderGone { reason: broken.to_string() };
    through_channel(messages.map(Ok).boxed(), way).map(move |message| message.map_err(gone)).boxed()
}

#[derive(Debug)]
struct HubTransport {
    hub: PeerHub,
    from: NodeId,
}

struct Connection {
    endpoint: SharedPeerEndpoint,
    there: Channel,
    back: Channel,
}

impl HubTransport {
    fn connect(&self, peer: &PeerAddress) -> Result<Connection, PeerError> {
        let unreachable =
            |reason: &str| PeerError::Unreachable { node: peer.node, reason: reason.to_owned() };
        let there = self.hub.link(self.from, peer.node);
        let back = self.hub.link(peer.node, self.from);
        if there.borrow().cut || back.borrow().cut {
            return Err(unreachable("the link is cut"));
        }
        let endpoint = self.hub.lock().endpoints.get(&peer.node).cloned();
        let way = |link: watch::Sender<Link>, peer| {
            let breaks = link.borrow().breaks;
            Channel { link, breaks, peer }
        };
        Ok(Connection {
            endpoint: endpoint.ok_or_else(|| unreachable("the peer is not listening"))?,
            there: way(there, self.from),
            back: way(back, peer.node),
        })
    }
}

fn refused(node: NodeId) -> impl Fn(PeerRefusal) -> PeerError {
    move |refusal| PeerError::Refused { node, reason: refusal.to_string() }
}

impl PeerTransport for HubTransport {
    fn append(
        &self,
        peer: &PeerAddress,
        messages: Outgoing,
    ) -> BoxFuture<'static, Result<Incoming, PeerError>> {
        let node = peer.node;
        let connected = self.connect(peer);
        Box::pin(async move {
            let Connection { endpoint, there, back } = connected?;
            let answers = endpoint.append(arriving(messages, there));
            let answers = answers.map(move |answer| answer.map_err(refused(node))).boxed();
            Ok(through_channel(answers, back))
        })
    }

    fn call(
        &self,
        peer: &PeerAddress,
        call: PeerCall,
        message: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let node = peer.node;
        *self.hub.lock().calls.entry((node, call)).or_default() += 1;
        let connected = self.connect(peer);
        Box::pin(async move {
            let Connection { endpoint, there, back } = connected?;
            let answered = async {
                there.carry().await?;
                let answer = endpoint.answer(call, message).await.map_err(refused(node))?;
                back.carry().await.map(|()| answer)
            };
            tokio::select! {
                biased;
                error = back.breaks() => Err(error),
                answer = answered => answer.map_err(|error| named(error, node)),
            }
        })
    }

    fn send_snapshot(
        &self,
        peer: &PeerAddress,
        chunks: Outgoing,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let node = peer.node;
        let connected = self.connect(peer);
        let damaged = {
            let mut inner = self.hub.lock();
            inner.snapshots += u64::from(connected.is_ok());
            inner.bad_snapshots
        };
        Box::pin(async move {
            let Connection { endpoint, there, back } = connected?;
            let chunks = chunks.enumerate().map(move |(number, chunk)| {
                // The first chunk names the sender; the file follows.
                if damaged && number == 1 { flipped(&chunk) } else { chunk }
            });
            tokio::select! {
                biased;
                error = back.breaks() => Err(error),
                answer = endpoint.install_snapshot(arriving(chunks.boxed(), there)) => answer.map_err(refused(node)),
            }
        })
    }
}

/// Returns the chunk with its last byte changed.
fn flipped(chunk: &Bytes) -> Bytes {
    let mut bytes = chunk.to_vec();
    if let Some(last) = bytes.last_mut() {
        *last ^= 1;
    }
    bytes.into()
}

/// Makes a send error name the peer, as the caller expects.
fn named(error: PeerError, node: NodeId) -> PeerError {
    match error {
        PeerError::Broken { reason, .. } => PeerError::Broken { node, reason },
        other => other,
    }
}
