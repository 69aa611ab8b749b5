//! The HTTP listener at `metrics.listen`. Its errors are logged and retried, because a daemon that exits loses its lease.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use blixard_model::chain;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::metrics::{Endpoint, Sources, Targets, Token};
use crate::transport::connection_limit::{ConnectionLimit, Limits};

const CONNECTIONS: Limits = Limits { total: 64, per_address: 16 };
/// A connection carries one request. This is twice Prometheus's default scrape timeout.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(20);
const HEADER_MAX_BYTES: usize = 16 << 10;
const RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
enum OpenError {
    #[error("cannot use the token in {} (`metrics.token_file`)", .0.display())]
    Token(PathBuf, #[source] io::Error),
    #[error("cannot listen on {0} (`metrics.listen`)")]
    Listen(SocketAddr, #[source] io::Error),
}

/// Serves the metrics until dropped.
pub(crate) async fn serve(sources: Sources, targets: Targets, token_file: Option<PathBuf>) {
    let mut last_logged = String::new();
    let (listener, token) = loop {
        match open(targets.listen, token_file.as_deref()).await.map_err(|error| chain(&error)) {
            Ok(opened) => break opened,
            Err(error) if error == last_logged => {}
            Err(error) => {
                tracing::error!(error, "cannot serve metrics; retrying");
                last_logged = error;
            }
        }
        sleep(RETRY_DELAY).await;
    };
    tracing::info!(listen = %targets.listen, "serving metrics");
    accept(listener, Arc::new(Endpoint::new(sources, targets, token))).await;
}

async fn open(
    listen: SocketAddr,
    token_file: Option<&Path>,
) -> Result<(TcpListener, Option<Token>), OpenError> {
    let read = |file: &Path| {
        let token =
            crate::file::read_text(file).and_then(|text| text.parse::<Token>().map_err(io::Error::other));
        token.map_err(|cause| OpenError::Token(file.to_owned(), cause))
    };
    let token = token_file.map(read).transpose()?;
    Ok((TcpListener::bind(listen).await.map_err(|cause| OpenError::Listen(listen, cause))?, token))
}

async fn accept(listener: TcpListener, endpoint: Arc<Endpoint>) {
    let (limit, mut connections) = (ConnectionLimit::new(CONNECTIONS), JoinSet::new());
    loop {
        while connections.try_join_next().is_some() {}
        match listener.accept().await {
            Ok((stream, from)) => {
                let ((mut slot, _), endpoint) = (limit.enter(from.ip()), Arc::clone(&endpoint));
                connections.spawn(async move {
                    tokio::select! {
                        () = respond(stream, &endpoint) => {}
                        () = slot.evicted() => {}
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection for metrics");
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

async fn respond(stream: impl AsyncRead + AsyncWrite + Unpin, endpoint: &Endpoint) {
    let service = service_fn(|request: hyper::Request<_>| async {
        let (head, _) = request.into_parts();
        Ok::<_, !>(endpoint.respond(&head).await)
    });
    let mut http = http1::Builder::new();
    http.keep_alive(false).half_close(true).max_buf_size(HEADER_MAX_BYTES);
    if let Ok(Err(error)) =
        timeout(CONNECTION_TIMEOUT, http.serve_connection(TokioIo::new(stream), service)).await
    {
        tracing::debug!(%error, "a metrics connection failed");
    }
}

#[cfg(test)]
mod tests {
    use blixard_core::cluster::directory::Directory;
    use blixard_model::NodeId;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;

    use super::*;

    fn loopback() -> SocketAddr {
        "127.0.0.1:0".parse().unwrap()
    }

    fn endpoint() -> Arc<Endpoint> {
        let targets = Targets { here: NodeId(1), listen: loopback(), nodes: Arc::new(Directory::default) };
        Arc::new(Endpoint::new(Sources::new("n1".parse().unwrap()), targets, None))
    }

    #[tokio::test]
    async fn idle_connections_do_not_block_a_scrape() {
        let (listener, _) = open(loopback(), None).await.unwrap();
        let (address, mut serving, mut clients) =
            (listener.local_addr().unwrap(), JoinSet::new(), Vec::new());
        serving.spawn(accept(listener, endpoint()));
        for _ in 0..=CONNECTIONS.per_address {
            clients.push(TcpStream::connect(address).await.unwrap());
        }
        assert_eq!(clients[0].read(&mut [0]).await.unwrap(), 0);
        let (mut newest, mut response) = (clients.pop().unwrap(), String::new());
        newest.write_all(b"GET /metrics HTTP/1.1\r\nhost: n1\r\n\r\n").await.unwrap();
        newest.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 200 OK"), "{response}");
    }

    #[tokio::test(start_paused = true)]
    async fn silent_connection_is_closed() {
        let (_client, server) = tokio::io::duplex(64);
        assert!(timeout(2 * CONNECTION_TIMEOUT, respond(server, &endpoint())).await.is_ok());
    }

    #[tokio::test]
    async fn empty_token_file_keeps_the_port_closed() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let error = chain(&open(loopback(), Some(file.path())).await.err().unwrap());
        assert!(error.contains("(`metrics.token_file`): the file is empty"), "{error}");
    }
}
