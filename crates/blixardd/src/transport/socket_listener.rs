//! Accepts connections on the local socket, with a connection limit and a timeout for the HTTP/2 preface.
//!
//! At the limit, new connections are closed. The daemon's own connections are exempt.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::Stream;
use futures_util::stream::unfold;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Sleep, sleep};
use tonic::transport::server::{Connected, UdsConnectInfo};

use super::ACCEPT_RETRY_DELAY;
use super::stream::writes_through;

/// Maximum number of concurrent connections on the local Unix socket. An active one costs some tens of kilobytes.
const CONNECTIONS_MAX: usize = 1024;

/// Length in bytes of the HTTP/2 connection preface (RFC 9113 §3.4).
const PREFACE_BYTES: usize = 24;

const PREFACE_TIMEOUT: Duration = Duration::from_secs(10);

/// File descriptors reserved for the Raft log and for the pipes of Nix and journalctl.
const OTHER_FILES: u64 = 3072;

/// Raises the soft limit of open files to what the daemon may need, up to the hard limit.
pub fn raise_open_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let wanted = OTHER_FILES.saturating_add(CONNECTIONS_MAX as u64);
    let allowed = limit.maximum.map_or(wanted, |maximum| maximum.min(wanted));
    if limit.current.is_some_and(|current| current < allowed) {
        let limit = Rlimit { current: Some(allowed), maximum: limit.maximum };
        if let Err(error) = setrlimit(Resource::Nofile, limit) {
            tracing::warn!(%error, "cannot raise the limit of open files");
        }
    }
}

/// The connections accepted on the local Unix socket. The stream never ends or fails.
pub fn incoming(listener: UnixListener) -> impl Stream<Item = io::Result<Connection>> {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    unfold((listener, permits), |(listener, permits)| async move {
        let connection = next(&listener, &permits, is_own).await;
        Some((Ok(connection), (listener, permits)))
    })
}

/// Whether a connection to the local socket comes from this process. The leader's own host agent sends heartbeats over
/// this socket, and would lose its VMs if the connection limit rejected it.
fn is_own(stream: &UnixStream) -> bool {
    let caller = stream.peer_cred().ok().and_then(|caller| caller.pid());
    caller.is_some_and(|caller| caller == rustix::process::getpid().as_raw_nonzero().get())
}

async fn next(
    listener: &UnixListener,
    permits: &Arc<Semaphore>,
    is_own: fn(&UnixStream) -> bool,
) -> Connection {
    loop {
        match (listener.accept().await, Arc::clone(permits).try_acquire_owned()) {
            (Ok((stream, _)), _) if is_own(&stream) => return Connection::new(stream, None),
            (Ok((stream, _)), Ok(permit)) => return Connection::new(stream, Some(permit)),
            (Ok(_), Err(_)) => {
                tracing::warn!(
                    CONNECTIONS_MAX,
                    "too many connections on the API socket; closing the new one"
                );
            }
            (Err(error), _) => {
                tracing::warn!(%error, "cannot accept a connection; retrying");
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// A connection to the local socket that is closed if the client does not send the HTTP/2 preface in time.
pub struct Connection {
    stream: UnixStream,
    /// The number of HTTP/2 preface bytes still missing, and the timeout. `None` once the preface is complete.
    preface: Option<(usize, Pin<Box<Sleep>>)>,
    /// Counts the connection against the local socket's connection limit. `None` for the daemon's own connections.
    _permit: Option<OwnedSemaphorePermit>,
}

impl Connection {
    fn new(stream: UnixStream, permit: Option<OwnedSemaphorePermit>) -> Self {
        Self { stream, preface: Some((PREFACE_BYTES, Box::pin(sleep(PREFACE_TIMEOUT)))), _permit: permit }
    }
}

impl Connected for Connection {
    type ConnectInfo = UdsConnectInfo;

    fn connect_info(&self) -> UdsConnectInfo {
        self.stream.connect_info()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, into);
        let Some((missing, limit)) = &mut self.preface else { return read };
        if read.is_pending() {
            ready!(limit.as_mut().poll(context));
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        *missing = missing.saturating_sub(into.filled().len().saturating_sub(before));
        if *missing == 0 {
            self.preface = None;
        }
        read
    }
}

writes_through!([] Connection);

#[cfg(test)]
mod tests {
    use futures_util::StreamExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    fn listener() -> (tempfile::TempDir, UnixListener, std::path::PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("socket");
        let listener = UnixListener::bind(&path).unwrap();
        (dir, listener, path)
    }

    #[tokio::test(start_paused = true)]
    async fn incomplete_preface_times_out() {
        let (_dir, listener, path) = listener();
        let mut incoming = Box::pin(incoming(listener));
        for sent in [&b""[..], b"PRI * HTTP/2.0"] {
            let mut client = UnixStream::connect(&path).await.unwrap();
            let mut server = incoming.next().await.unwrap().unwrap();
            client.write_all(sent).await.unwrap();
            let mut read = Vec::new();
            let error = server.read_to_end(&mut read).await.unwrap_err();
            assert_eq!((error.kind(), read.as_slice()), (io::ErrorKind::TimedOut, sent));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connection_stays_open_after_preface() {
        let (_dir, listener, path) = listener();
        let mut incoming = Box::pin(incoming(listener));
        let mut client = UnixStream::connect(&path).await.unwrap();
        let mut server = incoming.next().await.unwrap().unwrap();
        client.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
        server.read_exact(&mut [0; PREFACE_BYTES]).await.unwrap();
        let long = tokio::time::timeout(PREFACE_TIMEOUT * 9, server.read_u8()).await;
        assert!(long.is_err(), "the connection was closed");
    }

    #[tokio::test]
    async fn connection_over_limit_is_closed_until_slot_frees() {
        let (_dir, listener, path) = listener();
        let permits = Arc::new(Semaphore::new(1));
        let one = UnixStream::connect(&path).await.unwrap();
        let first = next(&listener, &permits, |_| false).await;
        let mut two = UnixStream::connect(&path).await.unwrap();
        let three = UnixStream::connect(&path);
        let closed = async { two.read(&mut [0]).await.unwrap() };
        tokio::select! {
            _ = next(&listener, &permits, |_| false) => panic!("accepted a connection over the limit"),
            count = closed => assert_eq!(count, 0),
        }
        let client = UnixStream::connect(&path).await.unwrap();
        drop((client, next(&listener, &permits, is_own).await));
        drop((one, first));
        drop(three.await.unwrap());
        next(&listener, &permits, |_| false).await;
    }
}
