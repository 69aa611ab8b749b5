//! Accepts TLS connections and routes them. Peers with a certificate reach the cluster's services, and unauthenticated
//! peers reach only the join service.

mod log_limiter;
#[cfg(test)]
pub(crate) mod tests;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use blixard_core::ports::BoxFuture;
use blixard_pki::{MutualTls, PeerGate, PeerIdentity};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;

use super::connection_limit::{ConnectionLimit, Limits, Slot};
use super::stream::{check_expiry, writes_through};
use super::{ACCEPT_RETRY_DELAY, HANDSHAKE_TIMEOUT};
use log_limiter::LogLimiter;

/// Maximum number of connections from cluster members. Each of several hundred hosts keeps up to three, and each node
/// may open 512 to forward its clients' streams. The value is an eighth of the daemon's open file limit.
const MEMBERS_MAX: usize = 8192;
/// Limits for concurrent TLS handshakes. Handshakes are counted separately, so that peers that are not identified yet
/// cannot displace established connections.
const HANDSHAKES: Limits = Limits { total: 1024, per_address: 64 };
/// Limits for unauthenticated connections. They are used only to join the cluster, which is rare and takes a second.
const UNAUTHENTICATED: Limits = Limits { total: 64, per_address: 16 };
/// How often an open connection from another node is authorised again. A removed node is disconnected within this time.
const REAUTHORIZE_INTERVAL: Duration = Duration::from_secs(1);

type TlsStream = tokio_rustls::server::TlsStream<TcpStream>;

/// The connections accepted from other machines, split into authenticated and unauthenticated.
pub struct Incoming {
    pub members: ReceiverStream<io::Result<PeerConnection>>,
    pub unauthenticated: ReceiverStream<io::Result<PeerConnection>>,
}

/// Returns the streams of authenticated and unauthenticated connections, and the future that accepts connections and
/// feeds both streams.
pub fn incoming(
    listener: TcpListener,
    tls: MutualTls,
    gate: Arc<dyn PeerGate>,
) -> (Incoming, impl Future<Output = ()> + Send) {
    // The gRPC servers take connections immediately, so the channels that pass connections to them need no buffer.
    let (to_members, members) = mpsc::channel(1);
    let (to_unauthenticated, unauthenticated) = mpsc::channel(1);
    let incoming = Incoming {
        members: ReceiverStream::new(members),
        unauthenticated: ReceiverStream::new(unauthenticated),
    };
    let member_permits = Arc::new(Semaphore::new(MEMBERS_MAX));
    let handshake_limit = ConnectionLimit::new(HANDSHAKES);
    let unauthenticated_limit = ConnectionLimit::new(UNAUTHENTICATED);
    let log_limiter = Arc::new(LogLimiter::default());
    let started = Instant::now();
    let accept = async move {
        let mut handshakes = FuturesUnordered::new();
        loop {
            futures_util::select! {
                accepted = listener.accept().fuse() => match accepted {
                    Ok((stream, from)) => {
                        let slot = enter(&handshake_limit, from.ip(), "handshakes", &log_limiter);
                        let tls = tls.clone();
                        let log_limiter = Arc::clone(&log_limiter);
                        handshakes.push(async move { (handshake(&tls, stream, from, slot, &log_limiter).await, from) });
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept a connection; retrying");
                        sleep(ACCEPT_RETRY_DELAY).await;
                    }
                },
                (done, from) = handshakes.select_next_some() => {
                    let Some((stream, peer)) = done else { continue };
                    let sent = match peer {
                        None => {
                            let slot = enter(&unauthenticated_limit, from.ip(), "unauthenticated", &log_limiter);
                            let expired = Box::pin(slot.hold_unauthenticated());
                            to_unauthenticated.send(Ok(PeerConnection { stream, peer, expired, _permit: None })).await
                        }
                        Some(identity) => {
                            let Ok(permit) = Arc::clone(&member_permits).try_acquire_owned() else {
                                if log_limiter.is_due(identity.node, "members") {
                                    tracing::warn!(node = %identity.node, "too many member connections; closing the new one");
                                }
                                continue;
                            };
                            let refused = until_refused(Arc::clone(&gate), identity, Arc::clone(&log_limiter), started);
                            let expired = Box::pin(either(tls.distrusted(identity), refused));
                            let connection = PeerConnection { stream, peer, expired, _permit: Some(permit) };
                            to_members.send(Ok(connection)).await
                        }
                    };
                    if sent.is_err() {
                        return;
                    }
                }
            }
        }
    };
    (incoming, accept)
}

fn enter(limit: &ConnectionLimit, from: IpAddr, of: &'static str, log_limiter: &LogLimiter) -> Slot {
    let (slot, eviction) = limit.enter(from);
    if let Some(address) = eviction
        && log_limiter.is_due(address, of)
    {
        tracing::warn!(%address, of, "too many connections; closing the oldest from this address");
    }
    slot
}

async fn handshake(
    tls: &MutualTls,
    stream: TcpStream,
    from: SocketAddr,
    mut slot: Slot,
    log_limiter: &LogLimiter,
) -> Option<(TlsStream, Option<PeerIdentity>)> {
    // Nagle's algorithm would add 40 ms to each small message, which would dominate write latency.
    let _ = stream.set_nodelay(true);
    let connected = tokio::select! {
        connected = timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)) => connected.ok()?,
        () = slot.evicted() => return None,
    };
    match connected {
        Ok(done) => Some(done),
        Err(error) => {
            let reason = blixard_model::chain(&error);
            if log_limiter.is_due(from.ip(), &reason) {
                tracing::warn!(%from, reason, "rejected a connection");
            }
            None
        }
    }
}

async fn either(first: impl Future<Output = ()>, second: impl Future<Output = ()>) {
    tokio::select! {
        () = first => {}
        () = second => {}
    }
}

/// All connections count the interval from when the listener `started`, so that one wake-up serves them all.
async fn until_refused(
    gate: Arc<dyn PeerGate>,
    peer: PeerIdentity,
    log_limiter: Arc<LogLimiter>,
    started: Instant,
) {
    let mut checks = interval_at(started, REAUTHORIZE_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    // The first tick is in the past, and the handshake has just authorised the peer.
    checks.tick().await;
    loop {
        checks.tick().await;
        if let Err(refusal) = gate.admits(&peer) {
            if log_limiter.is_due(peer.node, &refusal) {
                tracing::warn!(node = %peer.node, %refusal, "closing the connection of a node that is no longer authorised");
            }
            return;
        }
    }
}

/// An inbound TLS connection.
pub struct PeerConnection {
    stream: TlsStream,
    peer: Option<PeerIdentity>,
    /// Completes when the connection must be closed.
    expired: BoxFuture<'static, ()>,
    _permit: Option<OwnedSemaphorePermit>,
}

/// The peer's identity, if it is authenticated.
#[derive(Debug, Clone, Copy)]
pub struct PeerInfo(pub Option<PeerIdentity>);

impl Connected for PeerConnection {
    type ConnectInfo = PeerInfo;

    fn connect_info(&self) -> PeerInfo {
        PeerInfo(self.peer)
    }
}

impl AsyncRead for PeerConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        check_expiry(&mut self.expired, context)?;
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

writes_through!([] PeerConnection);
