//! Accepts TLS connections on `api.listen`. Anyone may connect; each call is authenticated by its token.
//!
//! Connections are counted in three groups: in the handshake, without a valid token so far, and authenticated. A full
//! group closes its own oldest connection, so strangers cannot displace users.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use blixard_core::ports::BoxFuture;
use blixard_pki::ApiTls;
use blixard_server::ApiClient;
use futures_util::{Stream, StreamExt as _, stream};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::transport::server::Connected;

use super::connection_limit::{ConnectionLimit, Size, Slot};
use super::write_passthrough::writes_through;

const HANDSHAKES: Size = Size { all: 512, each: 128 };
const UNAUTHENTICATED: Size = Size { all: 256, each: 128 };
/// A company's laptops and CI runners may share one address.
const AUTHENTICATED: Size = Size { all: 2048, each: 512 };
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum lifetime of a connection that has presented no valid token.
const UNAUTHENTICATED_TIMEOUT: Duration = Duration::from_mins(1);
/// Delay before accepting connections again after `accept` fails.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

struct Shared {
    tls: watch::Receiver<Option<ApiTls>>,
    handshakes: ConnectionLimit,
    unauthenticated: ConnectionLimit,
    authenticated: ConnectionLimit,
}

/// The connections that complete their handshake. Handshakes wait while `tls` is empty.
pub(crate) fn incoming(
    listener: TcpListener,
    tls: watch::Receiver<Option<ApiTls>>,
) -> impl Stream<Item = io::Result<ApiConnection>> + Send {
    let shared = Arc::new(Shared {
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
    handshakes.buffer_unordered(2 * HANDSHAKES.all).filter_map(|done| std::future::ready(done.map(Ok)))
}

async fn handshake(shared: Arc<Shared>, stream: TcpStream, from: IpAddr) -> Option<ApiConnection> {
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
    let (mut slot, _) = shared.unauthenticated.enter(from);
    let expired = Box::pin(async move {
        let _ = timeout(UNAUTHENTICATED_TIMEOUT, slot.evicted()).await;
    });
    Some(ApiConnection { stream, client: ApiClient::new(from), expired, until_authenticated: Some(shared) })
}

async fn until_evicted(mut slot: Slot) {
    slot.evicted().await;
}

/// A client's TLS connection.
pub(crate) struct ApiConnection {
    stream: tokio_rustls::server::TlsStream<TcpStream>,
    client: ApiClient,
    /// Counts the connection in its group, and completes when it must be closed.
    expired: BoxFuture<'static, ()>,
    until_authenticated: Option<Arc<Shared>>,
}

impl Connected for ApiConnection {
    type ConnectInfo = ApiClient;

    fn connect_info(&self) -> ApiClient {
        self.client.clone()
    }
}

impl AsyncRead for ApiConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.client.is_authenticated()
            && let Some(shared) = self.until_authenticated.take()
        {
            self.expired = Box::pin(until_evicted(shared.authenticated.enter(self.client.address()).0));
        }
        if self.expired.as_mut().poll(context).is_ready() {
            // A finished future must not be polled again.
            self.expired = Box::pin(std::future::ready(()));
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

writes_through!([] ApiConnection);
