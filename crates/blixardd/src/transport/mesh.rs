//! Channels to other nodes. A channel connects on first use and reconnects automatically. The address is resolved on
//! every connection, so a node may move.

mod refusals;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use blixard_api::http2::SESSION_WINDOW_BYTES;
use blixard_core::ports::peer::PeerAddress;
use blixard_model::{NodeAddress, NodeId};
use blixard_pki::{MutualTls, connected_peer, unverified_client};
use blixard_raft::grpc::{Channels, DialError, Dialer, GrpcPeers, Keepalive};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint, Uri};

use self::refusals::{REFUSED, RefusalDetector, Refusals};

/// Timeout for connecting to another node, which takes about a millisecond within a data centre.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of connections, to all nodes together, for streams that this node forwards for its clients. It is a
/// sixteenth of the connections that a node accepts, so that hosts can always connect for heartbeats and keep their
/// leases.
const BULK_CONNECTIONS_MAX: usize = 512;

/// Resolves a node's address.
pub type Addresses = Arc<dyn Fn(NodeId) -> Option<NodeAddress> + Send + Sync>;

/// Creates and caches channels to other nodes.
#[derive(Clone)]
pub struct Mesh(Arc<Inner>, Keepalive);

struct Inner {
    tls: watch::Receiver<Option<MutualTls>>,
    addresses: Addresses,
    channels: Mutex<BTreeMap<NodeId, Channel>>,
    refusals: Arc<Refusals>,
    /// Limits the number of connections that [`Mesh::dial_bulk`] opens for streams forwarded for clients.
    bulk_permits: Arc<Semaphore>,
}

impl Mesh {
    pub fn new(tls: watch::Receiver<Option<MutualTls>>, addresses: Addresses) -> Self {
        let channels = Mutex::default();
        let refusals = Arc::default();
        let bulk_permits = Arc::new(Semaphore::new(BULK_CONNECTIONS_MAX));
        Self(Arc::new(Inner { tls, addresses, channels, refusals, bulk_permits }), Keepalive::default())
    }

    /// Sets the keepalive timeouts of the channels that are created afterwards.
    #[must_use]
    pub fn with_keepalive(self, keepalive: Keepalive) -> Self {
        Self(self.0, keepalive)
    }

    /// See [`Keepalive::timeout`].
    pub fn timeout(&self, nearby: Duration) -> Duration {
        self.1.timeout(nearby)
    }

    /// Creates a gRPC channel to `node` with a dedicated connection. The address `hint` is used if the node's address
    /// is unknown.
    pub fn dial(&self, node: NodeId, hint: Option<NodeAddress>) -> Channel {
        self.lazy_channel(node, hint, None, |endpoint| self.1.control(endpoint))
    }

    /// Creates a dedicated gRPC channel to a node for a large transfer. Unlike those of `dial`, it survives a network
    /// stall and takes custom endpoint settings.
    pub fn dial_transfer(
        &self,
        node: NodeId,
        hint: Option<NodeAddress>,
        change: impl FnOnce(Endpoint) -> Endpoint,
    ) -> Channel {
        self.lazy_channel(node, hint, None, |endpoint| change(self.1.bulk(endpoint)))
    }

    /// Creates a gRPC channel for streams that are forwarded for clients. It has a dedicated connection, because unread
    /// data fills a connection's HTTP/2 flow control window and blocks its other streams.
    pub fn dial_bulk(&self, node: NodeId) -> Channel {
        self.lazy_channel(node, None, Some(Arc::clone(&self.0.bulk_permits)), |endpoint| {
            self.1.bulk(endpoint).initial_connection_window_size(SESSION_WINDOW_BYTES)
        })
    }

    /// Creates a channel to whichever machine has the address of `node`. See [`unverified_client`].
    pub fn dial_unverified(&self, node: NodeId) -> Channel {
        let inner = Arc::clone(&self.0);
        let connect = tower::service_fn(move |_: Uri| {
            let address = inner.address_of(node, None);
            async move {
                let address = address?;
                let stream = TcpStream::connect((address.host(), address.port())).await?;
                unverified_client(stream).await.map(TokioIo::new).map_err(io::Error::other)
            }
        });
        Endpoint::from_static("http://node.blixard").connect_with_connector_lazy(connect)
    }

    fn lazy_channel(
        &self,
        node: NodeId,
        hint: Option<NodeAddress>,
        permits: Option<Arc<Semaphore>>,
        change: impl FnOnce(Endpoint) -> Endpoint,
    ) -> Channel {
        let (inner, limit) = (Arc::clone(&self.0), self.timeout(CONNECT_TIMEOUT));
        let connect = tower::service_fn(move |_: Uri| {
            let inner = Arc::clone(&inner);
            let hint = hint.clone();
            let permits = permits.clone();
            async move { inner.connect(node, hint, permits, limit).await.map(TokioIo::new) }
        });
        // The URI is a placeholder. The connector resolves the address, and TLS verifies the node ID.
        change(blixard_raft::grpc::configure(Endpoint::from_static("http://node.blixard")))
            .connect_timeout(limit)
            .connect_with_connector_lazy(connect)
    }

    /// Creates the transport for Raft messages to other nodes.
    pub fn transport(&self) -> GrpcPeers {
        GrpcPeers::new(Channels::new(Arc::new(self.clone())))
    }

    /// Returns an error message if other nodes recently rejected this node's certificate, as they do after its removal.
    pub fn refused(&self) -> Option<&'static str> {
        self.0.refusals.recently().then_some(REFUSED)
    }

    /// The gRPC channel to `node` that all of this node's own calls share. Sharing is safe because their responses are
    /// always read promptly.
    pub fn channel_to(&self, node: NodeId) -> Channel {
        let mut channels = self.0.channels.lock();
        channels.entry(node).or_insert_with(|| self.dial(node, None)).clone()
    }
}

impl Inner {
    fn address_of(&self, node: NodeId, hint: Option<NodeAddress>) -> io::Result<NodeAddress> {
        let address = (self.addresses)(node).or(hint);
        address.ok_or_else(|| io::Error::other(format!("the address of node {node} is unknown")))
    }

    async fn connect(
        &self,
        node: NodeId,
        hint: Option<NodeAddress>,
        permits: Option<Arc<Semaphore>>,
        limit: Duration,
    ) -> io::Result<RefusalDetector<TlsStream<TcpStream>>> {
        self.refusals.check(node)?;
        let permit = permits.map(enter).transpose()?;
        let tls = self.tls.borrow().clone();
        let tls = tls.ok_or_else(|| io::Error::other("this node has no certificate yet"))?;
        let address = self.address_of(node, hint)?;
        let connected = async {
            let stream = TcpStream::connect((address.host(), address.port())).await?;
            stream.set_nodelay(true)?;
            let stream = tls.connect(stream, node).await;
            let stream = stream
                .inspect_err(|error| self.refusals.note_handshake(node, error))
                .map_err(io::Error::other)?;
            let peer =
                connected_peer(&stream).ok_or_else(|| io::Error::other("the peer has no certificate"))?;
            let refusals = Arc::clone(&self.refusals);
            let distrusted = Box::pin(tls.distrusted(peer));
            Ok(RefusalDetector { stream, node, refusals, distrusted, _bulk_permit: permit })
        };
        timeout(limit, connected).await.unwrap_or(Err(io::ErrorKind::TimedOut.into()))
    }
}

fn enter(permits: Arc<Semaphore>) -> io::Result<OwnedSemaphorePermit> {
    let full = |_| {
        io::Error::other(format!(
            "this node has reached its limit of {BULK_CONNECTIONS_MAX} connections for client streams"
        ))
    };
    permits.try_acquire_owned().map_err(full)
}

impl fmt::Debug for Mesh {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Mesh")
    }
}

impl Dialer for Mesh {
    fn channel(&self, peer: &PeerAddress) -> Result<Channel, DialError> {
        // The address from the Raft membership is only a fallback, because it may be missing for the node that created
        // the cluster. The address in the cluster state takes precedence.
        Ok(self.dial(peer.node, peer.address.parse().ok()))
    }

    fn bulk_channel(&self, peer: &PeerAddress) -> Result<Channel, DialError> {
        Ok(self.dial_transfer(peer.node, peer.address.parse().ok(), |endpoint| endpoint))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bulk_connection_limit_is_released_on_drop() {
        let permits = Arc::new(Semaphore::new(1));
        let first = enter(Arc::clone(&permits)).unwrap();
        enter(Arc::clone(&permits)).unwrap_err();
        drop(first);
        drop(enter(permits).unwrap());
    }
}
