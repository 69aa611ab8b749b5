//! Connects to the daemon: gRPC over its Unix socket.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tokio::sync::Mutex;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

use crate::error::{ErrorKind, Failure};

#[derive(Debug, thiserror::Error)]
enum ConnectError {
    #[error("cannot connect to blixardd at {}", path.display())]
    Socket { path: PathBuf, source: io::Error },
    #[error("cannot start a gRPC session with blixardd at {}", path.display())]
    Protocol { path: PathBuf, source: tonic::transport::Error },
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        match &error {
            ConnectError::Socket { source, .. } if source.kind() == io::ErrorKind::PermissionDenied => {
                let hint = "run as root or as a member of the group `blixard`";
                Self::new(ErrorKind::Permission, error).hint(hint)
            }
            // A daemon that is shutting down may accept a connection and never respond.
            ConnectError::Socket { .. } | ConnectError::Protocol { .. } => {
                let hint = "check that the daemon is running: `systemctl status blixardd`";
                Self::new(ErrorKind::Unreachable, error).hint(hint)
            }
        }
    }
}

pub(crate) async fn connect(socket: &Path) -> Result<Channel, Failure> {
    let path = || socket.to_owned();
    let stream = UnixStream::connect(socket).await;
    let stream = stream.map_err(|source| ConnectError::Socket { path: path(), source })?;
    // Never reconnect: a call that was in flight when the connection broke may have been executed.
    let only = Arc::new(Mutex::new(Some(stream)));
    let connector = service_fn(move |_| {
        let only = Arc::clone(&only);
        async move {
            let stream = only.lock().await.take();
            stream.map(TokioIo::new).ok_or_else(|| io::Error::from(io::ErrorKind::ConnectionReset))
        }
    });
    // HTTP/2 requires a host name, so use a placeholder: a Unix socket has none.
    let endpoint = Endpoint::from_static("http://blixardd");
    // Accept large HTTP/2 headers, because gRPC errors are sent in headers and an older daemon does not shorten them.
    let channel = endpoint.http2_max_header_list_size(4 << 20).connect_with_connector(connector).await;
    channel.map_err(|source| ConnectError::Protocol { path: path(), source }.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permission_error_names_the_group() {
        let source = io::ErrorKind::PermissionDenied.into();
        let error = ConnectError::Socket { path: "/run/blixard/blixardd.sock".into(), source };
        let failure = Failure::from(error);
        let mut text = Vec::new();
        failure.render(&mut text).unwrap();
        insta::assert_snapshot!(String::from_utf8(text).unwrap(), @"
        error: cannot connect to blixardd at /run/blixard/blixardd.sock
        caused by: permission denied
        hint: run as root or as a member of the group `blixard`
        ");
        assert_eq!(failure.kind, ErrorKind::Permission);
    }
}
