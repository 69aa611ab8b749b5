//! Accepts TLS connections on `api.listen`. Anyone may connect; each call is authenticated by its token.
//!
//! Connections are counted in three groups: in the handshake, without a valid token so far, and authenticated. A full
//! group closes its own oldest connection, so strangers cannot displace users.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use blixard_core::ports::BoxFuture;
use blixard_pki::ApiTls;
use futures_util::{Stream, StreamExt as _, stream};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::transport::server::Connected;

use super::connection_limit::{ConnectionLimit, Limits, Slot};
use super::stream::{check_expiry, writes_through};
use super::{ACCEPT_RETRY_DELAY, HANDSHAKE_TIMEOUT};

const HANDSHAKES: Limits = Limits { total: 512, per_address: 128 };
const UNAUTHENTICATED: Limits = Limits { total: 256, per_address: 128 };
/// A company's laptops and CI runners may share one address.
const AUTHENTICATED: Limits = Limits { total: 2048, per_address: 512 };

struct Shared<C> {
    new_client: fn(IpAddr) -> C,
    is_authenticated: fn(&C) -> bool,
    tls: watch::Receiver<Option<ApiTls>>,
    handshakes: ConnectionLimit,
    unauthenticated: ConnectionLimit,
    authenticated: ConnectionLimit,
}

/// The connections that complete their handshake. Handshakes wait while `tls` is empty.
///
/// Each connection gets a value from `new_client`, which its requests carry in their extensions. `is_authenticated`
/// returns whether one of these requests had a valid token.
pub fn incoming<C: Send>(
    listener: TcpListener,
    tls: watch::Receiver<Option<ApiTls>>,
    new_client: fn(IpAddr) -> C,
    is_authenticated: fn(&C) -> bool,
) -> impl Stream<Item = io::Result<ApiConnection<C>>> + Send {
    let shared = Arc::new(Shared {
        new_client,
        is_authenticated,
        tls,
        handshakes: ConnectionLimit::new(HANDSHAKES),
        unauthenticated: ConnectionLimit::new(UNAUTHENTICATED),
        authenticated: ConnectionLimit::new(AUTHENTICATED),
    });
    let accepted = stream::unfold(listener, |listener| async {
        loop {
            match listener.accept().await {
                Ok(accepted) => return Some((accepted, listener)),
                Err(error) => tracing::warn!(%error, "cannot accept an API connection; retrying"),
            }
            sleep(ACCEPT_RETRY_DELAY).await;
        }
    });
    let handshakes = accepted.map(move |(stream, from)| handshake(Arc::clone(&shared), stream, from.ip()));
    handshakes.buffer_unordered(2 * HANDSHAKES.total).filter_map(|done| std::future::ready(done.map(Ok)))
}

async fn handshake<C>(shared: Arc<Shared<C>>, stream: TcpStream, from: IpAddr) -> Option<ApiConnection<C>> {
    let (mut slot, _) = shared.handshakes.enter(from);
    // Nagle's algorithm would add 40 ms to each small message.
    let _ = stream.set_nodelay(true);
    let accept = async {
        let tls = shared.tls.clone().wait_for(Option::is_some).await.ok()?.clone()?;
        Some(tls.accept(stream).await)
    };
    let accepted = tokio::select! {
        accepted = timeout(HANDSHAKE_TIMEOUT, accept) => accepted.ok()??,
        () = slot.evicted() => return None,
    };
    let stream =
        accepted.inspect_err(|error| tracing::debug!(%from, %error, "rejected an API connection")).ok()?;
    let (slot, _) = shared.unauthenticated.enter(from);
    let expired = Box::pin(slot.hold_unauthenticated());
    let client = (shared.new_client)(from);
    Some(ApiConnection { stream, from, client, expired, until_authenticated: Some(shared) })
}

async fn until_evicted(mut slot: Slot) {
    slot.evicted().await;
}

/// A client's TLS connection.
pub struct ApiConnection<C> {
    stream: tokio_rustls::server::TlsStream<TcpStream>,
    from: IpAddr,
    client: C,
    /// Counts the connection in its group, and completes when it must be closed.
    expired: BoxFuture<'static, ()>,
    until_authenticated: Option<Arc<Shared<C>>>,
}

impl<C: Clone + Send + Sync + 'static> Connected for ApiConnection<C> {
    type ConnectInfo = C;

    fn connect_info(&self) -> C {
        self.client.clone()
    }
}

impl<C: Unpin> AsyncRead for ApiConnection<C> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.until_authenticated.as_ref().is_some_and(|shared| (shared.is_authenticated)(&self.client))
            && let Some(shared) = self.until_authenticated.take()
        {
            self.expired = Box::pin(until_evicted(shared.authenticated.enter(self.from.to_canonical()).0));
        }
        check_expiry(&mut self.expired, context)?;
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

writes_through!([C: Unpin] ApiConnection<C>);
