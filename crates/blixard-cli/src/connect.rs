//! Connects to the daemon: gRPC over its Unix socket, directly or through SSH, or over TLS with an API token.

mod api;
mod channel;
mod ssh;
mod ssh_failure;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use blixard_api::http2::SESSION_WINDOW_BYTES;
use blixard_api::v1::StatusRequest;
use blixard_api::v1::cluster_service_client::ClusterServiceClient;
use blixard_pki::AccessToken;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tonic::transport::Endpoint;
use tower::service_fn;

use crate::args::GlobalArgs;
use crate::context::{LOCAL, RemoteAccess, requested, token_in_environment};
use crate::error::{ErrorKind, Failure, Result};
pub(crate) use api::{Api, token_url};
pub(crate) use channel::Channel;
pub(crate) use ssh::{PROXY_GREETING, Remote};

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The daemon that a command connects to.
#[derive(Debug, Clone)]
pub(crate) enum Target {
    Socket(PathBuf),
    Ssh(Box<Remote>),
    Api(Box<Api>),
}

impl Target {
    pub(crate) const fn is_remote(&self) -> bool {
        !matches!(self, Self::Socket(_))
    }

    /// Names a remote target and its address.
    pub(crate) fn description(&self) -> Option<String> {
        match self {
            Self::Socket(_) => None,
            Self::Ssh(remote) => Some(format!("context {} ({})", remote.name, remote.url)),
            Self::Api(api) => Some(api.description()),
        }
    }

    /// The same daemon, for connections that are made while the terminal is in use.
    pub(crate) fn without_prompts(&self) -> Self {
        let mut target = self.clone();
        if let Self::Ssh(remote) = &mut target {
            remote.may_prompt = false;
        }
        target
    }
}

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

pub(crate) async fn connect(target: &Target) -> Result<Channel> {
    match target {
        Target::Socket(path) => {
            let channel = start_grpc(target, Box::new(open_socket(path).await?)).await;
            channel.map_err(|source| ConnectError::Protocol { path: path.clone(), source }.into())
        }
        Target::Ssh(remote) => {
            let channel = start_grpc(target, Box::new(Box::pin(remote.open()).await?)).await;
            channel.map_err(|error| remote.failed(Failure::new(ErrorKind::Unreachable, error)))
        }
        Target::Api(api) => Box::pin(api.connect()).await,
    }
}

/// Returns the connection that the command has opened already, or else a new one.
pub(crate) async fn connect_once(target: &Target, opened: Option<Channel>) -> Result<Channel> {
    match opened {
        Some(channel) => Ok(channel),
        None => connect(target).await,
    }
}

/// Like [`connect`], but returns `idle` if it is an SSH connection that still works. A login is slow, and may prompt.
pub(crate) async fn reconnect(target: &Target, idle: Option<Channel>) -> Result<Channel> {
    if let (Target::Ssh(_), Some(channel)) = (target, idle) {
        let mut client = ClusterServiceClient::new(channel.clone());
        let probe = client.status(StatusRequest { stale: true, ..StatusRequest::default() });
        if matches!(Box::pin(tokio::time::timeout(PROBE_TIMEOUT, probe)).await, Ok(Ok(_))) {
            return Ok(channel);
        }
    }
    connect(target).await
}

pub(crate) async fn open_socket(path: &Path) -> Result<UnixStream> {
    let stream = UnixStream::connect(path).await;
    stream.map_err(|source| ConnectError::Socket { path: path.to_owned(), source }.into())
}

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// If the connection breaks, the calls in flight fail, and the next call opens another one.
async fn start_grpc(target: &Target, stream: Box<dyn Stream>) -> Result<Channel, tonic::transport::Error> {
    let target = target.without_prompts();
    let mut first = Some(stream);
    let connector = service_fn(move |_| {
        let first = first.take();
        let target = target.clone();
        async move {
            let stream: Box<dyn Stream> = match (first, target) {
                (Some(stream), _) => stream,
                (None, Target::Socket(path)) => Box::new(UnixStream::connect(path).await?),
                (None, Target::Ssh(remote)) => Box::new(
                    Box::pin(remote.open()).await.map_err(|failure| io::Error::other(failure.message()))?,
                ),
                (None, Target::Api(_)) => return Err(io::Error::from(io::ErrorKind::ConnectionReset)),
            };
            Ok(TokioIo::new(stream))
        }
    });
    Ok(Channel::new(endpoint().connect_with_connector(connector).await?, None))
}

fn endpoint() -> Endpoint {
    // HTTP/2 requires a host name, so use a placeholder: a Unix socket has none.
    let endpoint =
        Endpoint::from_static("http://blixardd").initial_connection_window_size(SESSION_WINDOW_BYTES);
    // Accept large HTTP/2 headers, because gRPC errors are sent in headers.
    endpoint.http2_max_header_list_size(4 << 20)
}

/// Determines the daemon that a command connects to. The contexts file is not read if the local one was requested.
pub(crate) fn select(global: &GlobalArgs, access: &RemoteAccess, on_terminal: bool) -> Result<Target> {
    if let Some(token) = token_in_environment(global, access)? {
        return Ok(Target::Api(Box::new(Api { context: None, token })));
    }
    let local = || Ok(Target::Socket(global.socket.clone()));
    let requested = requested(global)?;
    if requested == Some(LOCAL) {
        return local();
    }
    let contexts = access.contexts.read()?;
    let name = requested.unwrap_or_else(|| contexts.current());
    if name == LOCAL {
        return local();
    }
    let entry = contexts.get(name)?;
    let invalid = |problem: &str| {
        Failure::usage(format!("cannot use context `{name}`: {problem}"))
            .hint("remove it with `blixard context remove` and add it again, or upgrade blixard")
    };
    if let Some(token) = &entry.token {
        let token = token.parse::<AccessToken>().map_err(|error| invalid(&error.to_string()))?;
        return Ok(Target::Api(Box::new(Api { context: Some(name.parse().map_err(invalid)?), token })));
    }
    Ok(Target::Ssh(Box::new(Remote {
        name: name.parse().map_err(invalid)?,
        url: entry.url.parse().map_err(invalid)?,
        program: access.ssh.clone(),
        leading_arguments: access.ssh_arguments.clone(),
        on_terminal,
        may_prompt: true,
    })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permission_error_names_the_group() {
        let source = io::ErrorKind::PermissionDenied.into();
        let error = ConnectError::Socket { path: "/run/blixard/blixardd.sock".into(), source };
        let failure = Failure::from(error);
        insta::assert_snapshot!(failure.render(), @"
        error: cannot connect to blixardd at /run/blixard/blixardd.sock
        caused by: permission denied
        hint: run as root or as a member of the group `blixard`
        ");
        assert_eq!(failure.kind, ErrorKind::Permission);
    }
}
