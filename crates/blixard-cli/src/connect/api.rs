//! Reaches a cluster through the TLS listeners that an API token names.
//!
//! The addresses are tried in order. The next attempt starts when one fails or is slow, and the first server with a
//! quorum is used. If there is none, a server without a quorum is used, because it can still answer some reads.

use std::io;
use std::time::Duration;

use blixard_api::v1::StatusRequest;
use blixard_api::v1::cluster_service_client::ClusterServiceClient;
use blixard_model::{NodeAddress, chain};
use blixard_pki::{AccessToken, ApiClientError, KeyPin, api_client};
use hyper::header::HeaderValue;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::client::TlsStream;
use tonic::transport;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tower::service_fn;

use super::{Channel, endpoint};
use crate::context::{ContextName, TOKEN_VARIABLE};
use crate::error::{ErrorKind, Failure, Result};

/// Time for one server to complete the handshake and the health check.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time after which the next address is tried too, as in RFC 8305.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// The pause between pings during a call, and the time to answer one. A frozen server is detected in twice this time.
const KEEP_ALIVE: Duration = Duration::from_secs(15);

/// A cluster that is reached with an API token.
#[derive(Debug, Clone)]
pub(crate) struct Api {
    /// `None` if the token comes from the environment.
    pub(crate) context: Option<ContextName>,
    pub(crate) token: AccessToken,
}

#[derive(Debug, thiserror::Error)]
enum AttemptError {
    #[error(transparent)]
    Connect(io::Error),
    #[error(transparent)]
    Tls(ApiClientError),
    #[error(transparent)]
    Grpc(transport::Error),
    #[error("no response within {} s", ATTEMPT_TIMEOUT.as_secs())]
    Timeout,
}

/// The error of each address that was tried.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.iter().map(|(address, error)| format!("{address}: {}", chain(error))).collect::<Vec<_>>().join("\n"))]
struct NoServer(Vec<(NodeAddress, AttemptError)>);

/// A server that responded, and whether the search ends with it.
enum Reached<T> {
    Preferred(T),
    Fallback(T),
}

/// The address of a token context, as `context list` shows it.
pub(crate) fn token_url(token: &AccessToken) -> String {
    let addresses: Vec<&str> = token.addresses.iter().map(NodeAddress::as_str).collect();
    format!("tls://{}", addresses.join(","))
}

impl Api {
    pub(super) fn description(&self) -> String {
        let source =
            self.context.as_ref().map_or_else(|| TOKEN_VARIABLE.to_owned(), |name| format!("context {name}"));
        format!("{source} ({})", token_url(&self.token))
    }

    pub(super) async fn connect(&self) -> Result<Channel> {
        let is_only = self.token.addresses.len() == 1;
        let found = first_of(&self.token.addresses, |address| {
            let token = self.token.clone();
            async move {
                let channel = open(&token, &address).await?;
                let is_preferred = is_only || has_quorum(channel.clone()).await;
                Ok(if is_preferred { Reached::Preferred(channel) } else { Reached::Fallback(channel) })
            }
        });
        self.authorized(found.await.map_err(|error| self.failed(error))?)
    }

    /// Connects to the server with this name. Returns `None` if it does not respond at any address of the token.
    pub(crate) async fn connect_to(&self, node: &str) -> Result<Option<Channel>> {
        for address in &self.token.addresses {
            let Ok(Ok(channel)) = timeout(ATTEMPT_TIMEOUT, Box::pin(open(&self.token, address))).await else {
                continue;
            };
            let channel = self.authorized(channel)?;
            channel.wait_for_rate_limit();
            let mut client = ClusterServiceClient::new(channel.clone());
            let status = Box::pin(client.status(StatusRequest { stale: true, ..StatusRequest::default() }));
            if matches!(timeout(ATTEMPT_TIMEOUT, status).await, Ok(Ok(status)) if status.get_ref().node_name == node)
            {
                return Ok(Some(channel));
            }
        }
        Ok(None)
    }

    fn authorized(&self, channel: transport::Channel) -> Result<Channel> {
        let value = HeaderValue::try_from(format!("Bearer {}", self.token));
        let mut value = value.map_err(Failure::internal)?;
        value.set_sensitive(true);
        Ok(Channel::new(channel, Some(value)))
    }

    fn failed(&self, error: NoServer) -> Failure {
        if error.0.iter().any(|(_, error)| matches!(error, AttemptError::Tls(ApiClientError::WrongKey))) {
            return Failure::new(ErrorKind::Permission, error)
                .context(format!(
                    "the token of {} belongs to another cluster, or the API's key was rotated",
                    self.description()
                ))
                .hint("ask an admin of this cluster for a token: `blixard token create USER`");
        }
        Failure::new(ErrorKind::Unreachable, error)
            .context(format!("cannot connect to any server of {}", self.description()))
            .hint("check that blixardd runs with `api.listen`, and that the firewall allows its port")
    }
}

async fn handshake(pin: KeyPin, address: &NodeAddress) -> Result<TlsStream<TcpStream>, AttemptError> {
    let stream = TcpStream::connect((address.host(), address.port())).await.map_err(AttemptError::Connect)?;
    stream.set_nodelay(true).map_err(AttemptError::Connect)?;
    api_client(pin, stream).await.map_err(AttemptError::Tls)
}

/// Opens a channel to one server. If its connection breaks, the calls in flight fail, and later calls use any server.
async fn open(token: &AccessToken, address: &NodeAddress) -> Result<transport::Channel, AttemptError> {
    let (pin, addresses) = (token.pin, token.addresses.clone());
    let mut first = Some(handshake(pin, address).await?);
    let connector = service_fn(move |_| {
        let (first, addresses) = (first.take(), addresses.clone());
        let attempt =
            move |address: NodeAddress| async move { handshake(pin, &address).await.map(Reached::Preferred) };
        async move {
            match first {
                Some(stream) => Ok(TokioIo::new(stream)),
                None => first_of(&addresses, attempt).await.map(TokioIo::new),
            }
        }
    });
    let endpoint = endpoint().http2_keep_alive_interval(KEEP_ALIVE).keep_alive_timeout(KEEP_ALIVE);
    endpoint.connect_with_connector(connector).await.map_err(AttemptError::Grpc)
}

async fn has_quorum(channel: transport::Channel) -> bool {
    let response = HealthClient::new(channel).check(HealthCheckRequest::default()).await;
    response.is_ok_and(|response| response.get_ref().status() == ServingStatus::Serving)
}

/// Returns the first preferred result of an attempt, or else the first fallback.
async fn first_of<T, F>(addresses: &[NodeAddress], attempt: impl Fn(NodeAddress) -> F) -> Result<T, NoServer>
where
    T: Send + 'static,
    F: Future<Output = Result<Reached<T>, AttemptError>> + Send + 'static,
{
    let (mut untried, mut running) = (addresses.iter(), JoinSet::new());
    let (mut fallback, mut errors) = (None, Vec::new());
    loop {
        if let Some(address) = untried.next().cloned() {
            let attempt = timeout(ATTEMPT_TIMEOUT, attempt(address.clone()));
            running.spawn(async move { (address, attempt.await.unwrap_or(Err(AttemptError::Timeout))) });
        }
        tokio::select! {
            ended = running.join_next() => match ended {
                Some(Ok((_, Ok(Reached::Preferred(server))))) => return Ok(server),
                Some(Ok((_, Ok(Reached::Fallback(server))))) => fallback = fallback.or(Some(server)),
                Some(Ok((address, Err(error)))) => errors.push((address, error)),
                Some(Err(_)) => {}
                None => return fallback.ok_or(NoServer(errors)),
            },
            () = sleep(ATTEMPT_DELAY), if untried.len() > 0 => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Searches servers whose names describe their state.
    async fn chosen(servers: &str) -> Result<String, String> {
        let addresses: Vec<NodeAddress> =
            servers.split(' ').map(|name| format!("{name}:1").parse().unwrap()).collect();
        let found = first_of(&addresses, |address| async move {
            match address.host() {
                "dead" => Err(AttemptError::Connect(io::ErrorKind::ConnectionRefused.into())),
                "frozen" => std::future::pending().await,
                "isolated" => Ok(Reached::Fallback(address.host().to_owned())),
                name => Ok(Reached::Preferred(name.to_owned())),
            }
        });
        found.await.map_err(|error| error.to_string())
    }

    #[tokio::test(start_paused = true)]
    async fn first_server_with_quorum_is_chosen() {
        let start = tokio::time::Instant::now();
        assert_eq!(chosen("dead frozen isolated good better").await.unwrap(), "good");
        assert!(start.elapsed() < 2 * ATTEMPT_DELAY);
    }

    #[tokio::test(start_paused = true)]
    async fn server_without_quorum_is_the_last_resort() {
        assert_eq!(chosen("frozen isolated dead").await.unwrap(), "isolated");
    }

    #[tokio::test(start_paused = true)]
    async fn error_names_every_address() {
        let expected = "dead:1: connection refused\nfrozen:1: no response within 5 s";
        assert_eq!(chosen("dead frozen").await.unwrap_err(), expected);
    }
}
