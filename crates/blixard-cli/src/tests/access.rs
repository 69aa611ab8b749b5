//! Rate limits and closed connections, against a fake daemon with a TLS listener.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use blixard_api::v1;
use blixard_api::v1::access_service_client::AccessServiceClient;
use blixard_api::v1::access_service_server::{AccessService, AccessServiceServer};
use blixard_pki::{AccessToken, ApiTls, TokenSecret};
use tokio::net::{TcpListener, UnixStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::daemon::Reply;
use super::environment;
use crate::connect::{Api, Target, connect};
use crate::error::RETRY_AFTER;
use crate::run::run;

#[derive(Clone)]
struct Services {
    token: String,
    /// The number of further calls that exceed the rate limit.
    limited: Arc<AtomicU32>,
}

impl Services {
    fn reply<T, R>(&self, request: Request<T>, respond: impl FnOnce(T) -> R) -> Reply<R> {
        let sent = request.metadata().get("authorization").map(|value| value.to_str().unwrap().to_owned());
        if sent != Some(format!("Bearer {}", self.token)) {
            return Err(Status::unauthenticated("the token is unknown"));
        }
        if self.limited.load(Ordering::Relaxed) > 0 {
            self.limited.fetch_sub(1, Ordering::Relaxed);
            let mut status = Status::resource_exhausted("rate limit exceeded");
            status.metadata_mut().insert(RETRY_AFTER, 1.into());
            return Err(status);
        }
        Ok(Response::new(respond(request.into_inner())))
    }
}

#[tonic::async_trait]
impl AccessService for Services {
    async fn who_am_i(&self, request: Request<v1::WhoAmIRequest>) -> Reply<v1::WhoAmIResponse> {
        self.reply(request, |_| v1::WhoAmIResponse::default())
    }

    async fn revoke_token(&self, request: Request<v1::RevokeApiTokenRequest>) -> Reply<v1::ApiToken> {
        self.reply(request, |request| v1::ApiToken { id: request.id, ..Default::default() })
    }
}

struct Cluster {
    token: AccessToken,
    limited: Arc<AtomicU32>,
    /// Closes all connections.
    hang_up: Arc<Notify>,
    _tasks: JoinSet<()>,
}

impl Cluster {
    async fn start() -> Self {
        let (tls, listener) =
            (ApiTls::new([1; 32]).unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let addresses = vec![listener.local_addr().unwrap().to_string().parse().unwrap()];
        let token = AccessToken { secret: TokenSecret([7; 32]), pin: tls.pin(), addresses };
        let services = Services { token: token.to_string(), limited: Arc::default() };
        let limited = Arc::clone(&services.limited);
        let (accepted, incoming) = tokio::sync::mpsc::channel(1);
        let router = tonic::transport::Server::builder().add_service(AccessServiceServer::new(services));
        let mut tasks = JoinSet::new();
        tasks.spawn(async { router.serve_with_incoming(ReceiverStream::new(incoming)).await.unwrap() });
        let hang_up = Arc::new(Notify::new());
        let closing = Arc::clone(&hang_up);
        tasks.spawn(async move {
            let mut relays = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let Ok(mut stream) = tls.accept(stream).await else { continue };
                let (mut ours, theirs) = UnixStream::pair().unwrap();
                accepted.send(Ok::<_, std::io::Error>(theirs)).await.unwrap();
                let closed = Arc::clone(&closing).notified_owned();
                relays.spawn(async move {
                    tokio::select! {
                        _ = tokio::io::copy_bidirectional(&mut stream, &mut ours) => {}
                        () = closed => {}
                    }
                });
            }
        });
        Self { token, limited, hang_up, _tasks: tasks }
    }
}

#[tokio::test]
async fn rate_limit_of_first_call_exits_with_3() {
    let cluster = Cluster::start().await;
    cluster.limited.store(1, Ordering::Relaxed);
    let (mut out, mut err) = (Vec::new(), Vec::new());
    let mut environment = environment(&mut out, &mut err);
    environment.remote_access.token = Some(cluster.token.to_string().into());
    assert_eq!(run(["blixard", "whoami"].map(Into::into), environment).await, 3);
    assert_eq!(cluster.limited.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn later_calls_wait_out_the_rate_limit() {
    let cluster = Cluster::start().await;
    let target = Target::Api(Box::new(Api { context: None, token: cluster.token.clone() }));
    let mut client = AccessServiceClient::new(connect(&target).await.unwrap());
    client.who_am_i(v1::WhoAmIRequest::default()).await.unwrap();
    cluster.limited.store(2, Ordering::Relaxed);
    let id = "x".repeat(300_000);
    let revoked = client.revoke_token(v1::RevokeApiTokenRequest { id: id.clone() }).await.unwrap();
    assert!(revoked.into_inner().id == id, "the request was not repeated in full");
}

#[tokio::test]
async fn channel_reconnects_for_later_calls() {
    let cluster = Cluster::start().await;
    let target = Target::Api(Box::new(Api { context: None, token: cluster.token.clone() }));
    let mut client = AccessServiceClient::new(connect(&target).await.unwrap());
    client.who_am_i(v1::WhoAmIRequest::default()).await.unwrap();
    cluster.hang_up.notify_waiters();
    // This call fails if it is sent before the client notices the closed connection.
    let _ = client.who_am_i(v1::WhoAmIRequest::default()).await;
    client.who_am_i(v1::WhoAmIRequest::default()).await.unwrap();
}
