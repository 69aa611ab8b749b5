//! Forwards calls from this node's socket to a server.
//!
//! Requests and responses pass through undecoded. Only the caller's principal is added.

use std::marker::PhantomData;
use std::task::{Context, Poll};
use std::time::Duration;

use blixard_api::restart::stopping;
use blixard_api::v1::deploy_service_server;
use blixard_convert::principal::PRINCIPAL;
use blixard_core::ports::BoxFuture;
use blixard_model::{NodeId, chain};
use blixard_server::{LOGIN, LocalLogin, LocalUser};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::server::NamedService;

use super::{NoServer, Servers};

/// How long a forwarded call that is part of a deployment waits for a server to respond. A deployment makes several
/// calls, and a stall of the network between two of them must not abort it. Other calls fail at once.
const DEPLOY_SERVER_TIMEOUT: Duration = Duration::from_secs(8);
const SERVER_RETRY_DELAY: Duration = Duration::from_millis(250);

/// A proxy that forwards all calls of the gRPC service `S` to a server.
pub(crate) struct Forwarded<S> {
    servers: Servers,
    service: PhantomData<fn() -> S>,
}

impl<S> Forwarded<S> {
    pub(crate) fn to(servers: &Servers) -> Self {
        Self { servers: servers.clone(), service: PhantomData }
    }
}

impl<S> Clone for Forwarded<S> {
    fn clone(&self) -> Self {
        Self::to(&self.servers)
    }
}

impl<S: NamedService> NamedService for Forwarded<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for Forwarded<S> {
    type Response = Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Self::Response, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        set_principal(self.servers.node, &mut request);
        let servers = self.servers.clone();
        Box::pin(async move { Ok(forward_call(servers, request).await.unwrap_or_else(Status::into_http)) })
    }
}

/// Sets the caller's identity on a forwarded request. Replaces any identity that the caller claims with the account
/// reported by the kernel.
fn set_principal<B>(here: NodeId, request: &mut Request<B>) {
    request.headers_mut().remove(PRINCIPAL);
    request.headers_mut().remove(LOGIN);
    if let Some(Ok(login)) = request.extensions().get().map(|LocalLogin(login)| login.parse()) {
        request.headers_mut().insert(LOGIN, login);
    }
    if let Some(&LocalUser(uid)) = request.extensions().get::<LocalUser>()
        && let Ok(user) = format!("{here}/{uid}").parse()
    {
        request.headers_mut().insert(PRINCIPAL, user);
    }
}

/// Returns the first server that responds within [`DEPLOY_SERVER_TIMEOUT`].
async fn await_server(servers: &Servers) -> Result<NodeId, NoServer> {
    let deadline = tokio::time::Instant::now() + DEPLOY_SERVER_TIMEOUT;
    loop {
        match servers.any().await {
            Err(_) if tokio::time::Instant::now() < deadline => tokio::time::sleep(SERVER_RETRY_DELAY).await,
            found => return found,
        }
    }
}

/// Forwards a gRPC call to a server without retrying, because a call that was in flight may have been executed.
async fn forward_call(servers: Servers, request: Request<Body>) -> Result<Response<Body>, Status> {
    let deploys = request.uri().path().split('/').nth(1) == Some(deploy_service_server::SERVICE_NAME);
    let server = if deploys { await_server(&servers).await } else { servers.any().await };
    let server = server.map_err(|error| servers.unavailable(error))?;
    let mut channel = servers.mesh.dial_bulk(server);
    let lost = |error| stopping(format!("lost the connection to server {server}: {}", chain(&error)));
    std::future::poll_fn(|context| channel.poll_ready(context)).await.map_err(lost)?;
    channel.call(request).await.map_err(lost)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The principal headers that are forwarded for a local user with these claims.
    fn reported(user: Option<u32>, claims: &[&str]) -> Vec<String> {
        let mut request = Request::new(());
        for claim in claims {
            request.headers_mut().append(PRINCIPAL, claim.parse().unwrap());
        }
        if let Some(uid) = user {
            request.extensions_mut().insert(LocalUser(uid));
        }
        set_principal(NodeId(3), &mut request);
        let reported = request.headers().get_all(PRINCIPAL).iter();
        reported.map(|value| value.to_str().unwrap().to_owned()).collect()
    }

    #[test]
    fn claimed_principal_is_replaced_by_kernel_uid() {
        assert_eq!(reported(Some(1000), &[]), ["3/1000"]);
        assert_eq!(reported(Some(1000), &["3/0"]), ["3/1000"], "another user of this node");
        assert_eq!(reported(Some(1000), &["1/0", "2/0"]), ["3/1000"], "users of other nodes");
    }

    #[test]
    fn claimed_login_is_replaced_or_removed() {
        for login in [Some("bob"), None] {
            let mut request = Request::builder().header(LOGIN, "alice").body(()).unwrap();
            if let Some(login) = login {
                request.extensions_mut().insert(LocalLogin(login.to_owned()));
            }
            set_principal(NodeId(3), &mut request);
            assert_eq!(request.headers().get(LOGIN).map(|login| login.to_str().unwrap()), login);
        }
    }

    #[test]
    fn claim_is_removed_when_caller_is_unknown() {
        assert_eq!(reported(None, &["3/0"]), Vec::<String>::new());
        assert_eq!(reported(None, &["1/0", "2/0"]), Vec::<String>::new());
    }
}
