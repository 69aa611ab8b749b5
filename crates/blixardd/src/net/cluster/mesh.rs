//! Channels to other nodes. A channel is made once a node, connects when it is used, and connects again by
//! itself; where the node is reached is asked at every connect, so that it may move.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use blixard_core::ports::BoxFuture;
use blixard_core::ports::peer::PeerAddress;
use blixard_peer::{Channels, DialError, Dialer, GrpcPeers};
use blixard_pki::MutualTls;
use blixard_server::PeerChannels;
use blixard_types::{NodeAddress, NodeId};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;
use tonic::Status;
use tonic::transport::{Channel, Endpoint, Uri};

use super::refusals::{Attentive, REFUSED, Refusals};

/// How long a connection may take to come up. Within a data centre it takes a millisecond.
const CONNECT_LIMIT: Duration = Duration::from_secs(2);
/// Connections at once for what people read and send, to all nodes together. A sixteenth of what a listener has room for:
/// a host for whose heartbeats there is none loses its lease.
const APART_MAX: usize = 512;

/// Where nodes are reached.
pub(crate) type Addresses = Arc<dyn Fn(NodeId) -> Option<NodeAddress> + Send + Sync>;

/// The way to other nodes.
#[derive(Clone)]
pub(crate) struct Mesh(Arc<Inner>);

struct Inner {
    tls: watch::Receiver<Option<MutualTls>>,
    addresses: Addresses,
    channels: Mutex<BTreeMap<NodeId, Channel>>,
    refusals: Arc<Refusals>,
    /// Places for the connections of [`Mesh::apart`].
    apart: Arc<Semaphore>,
}

impl Mesh {
    pub(crate) fn new(tls: watch::Receiver<Option<MutualTls>>, addresses: Addresses) -> Self {
        let (channels, refusals) = (Mutex::default(), Arc::default());
        let apart = Arc::new(Semaphore::new(APART_MAX));
        Self(Arc::new(Inner { tls, addresses, channels, refusals, apart }))
    }

    /// A new channel, on a connection of its own, to a node that was last known to be at this address.
    pub(crate) fn dial(&self, node: NodeId, hint: Option<NodeAddress>) -> Channel {
        self.dial_with(node, hint, |endpoint| endpoint)
    }

    /// The same, on a connection that differs in something.
    pub(crate) fn dial_with(
        &self,
        node: NodeId,
        hint: Option<NodeAddress>,
        change: impl FnOnce(Endpoint) -> Endpoint,
    ) -> Channel {
        self.lay((node, hint), None, change)
    }

    /// A new channel for what people read and send, on a connection of its own: what they leave unread fills the window of
    /// a connection, and nothing else that comes over it arrives then.
    pub(crate) fn apart(&self, node: NodeId) -> Channel {
        self.lay((node, None), Some(Arc::clone(&self.0.apart)), |endpoint| endpoint)
    }

    fn lay(
        &self,
        (node, hint): (NodeId, Option<NodeAddress>),
        room: Option<Arc<Semaphore>>,
        change: impl FnOnce(Endpoint) -> Endpoint,
    ) -> Channel {
        let inner = Arc::clone(&self.0);
        let connect = tower::service_fn(move |_: Uri| {
            let (inner, hint, room) = (Arc::clone(&inner), hint.clone(), room.clone());
            async move { inner.connect(node, hint, room).await.map(TokioIo::new) }
        });
        // The address is not used: the connector knows where to go, and TLS whom to expect.
        change(blixard_peer::configure(Endpoint::from_static("http://node.blixard")))
            .connect_with_connector_lazy(connect)
    }

    /// How the consensus reaches its peers.
    pub(crate) fn transport(&self) -> GrpcPeers {
        GrpcPeers::new(Channels::new(Arc::new(self.clone())))
    }

    /// Why no other node can be asked, if they refuse this one: it was removed.
    pub(crate) fn refused(&self) -> Option<&'static str> {
        self.0.refusals.lately().then_some(REFUSED)
    }

    /// The channel for this node's own calls to another. Their answers are read at once, whatever people do.
    pub(crate) fn channel_to(&self, node: NodeId) -> Channel {
        let mut channels = self.0.channels.lock().unwrap_or_else(PoisonError::into_inner);
        channels.entry(node).or_insert_with(|| self.dial(node, None)).clone()
    }
}

impl Inner {
    async fn connect(
        &self,
        node: NodeId,
        hint: Option<NodeAddress>,
        room: Option<Arc<Semaphore>>,
    ) -> io::Result<Attentive<TlsStream<TcpStream>>> {
        self.refusals.check(node)?;
        let place = room.map(enter).transpose()?;
        let tls = self.tls.borrow().clone();
        let tls = tls.ok_or_else(|| io::Error::other("this node has no certificate yet"))?;
        let address = (self.addresses)(node).or(hint);
        let address =
            address.ok_or_else(|| io::Error::other(format!("it is not known where node {node} is")))?;
        let connected = async {
            let stream = TcpStream::connect((address.host(), address.port())).await?;
            stream.set_nodelay(true)?;
            let stream = tls.connect(stream, node).await.map_err(io::Error::other)?;
            Ok(Attentive { stream, node, refusals: Arc::clone(&self.refusals), _place: place })
        };
        timeout(CONNECT_LIMIT, connected).await.unwrap_or(Err(io::ErrorKind::TimedOut.into()))
    }
}

fn enter(room: Arc<Semaphore>) -> io::Result<OwnedSemaphorePermit> {
    let full =
        |_| io::Error::other(format!("{APART_MAX} connections are open for users of this node already"));
    room.try_acquire_owned().map_err(full)
}

impl fmt::Debug for Mesh {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Mesh")
    }
}

impl Dialer for Mesh {
    fn channel(&self, peer: &PeerAddress) -> Result<Channel, DialError> {
        // A cluster of one that has become a larger one may record none yet; the state knows better.
        Ok(self.dial(peer.node, peer.address.parse().ok()))
    }
}

impl PeerChannels for Mesh {
    fn channel(&self, node: NodeId) -> BoxFuture<'_, Result<Channel, Status>> {
        Box::pin(std::future::ready(Ok(self.channel_to(node))))
    }

    fn channel_apart(&self, node: NodeId) -> BoxFuture<'_, Result<Channel, Status>> {
        Box::pin(std::future::ready(Ok(self.apart(node))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_for_people_too_many_is_refused_until_another_has_ended() {
        let room = Arc::new(Semaphore::new(1));
        let first = enter(Arc::clone(&room)).unwrap();
        enter(Arc::clone(&room)).unwrap_err();
        drop(first);
        drop(enter(room).unwrap());
    }
}
