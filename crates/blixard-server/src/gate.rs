//! The middleware in front of every listener. For each call it authenticates the caller, applies the rate limit, looks
//! the method up in the permission table, and writes the audit entry.
//!
//! The gate checks that the caller has a method's role in some tenant. Only the handler knows which tenant a request
//! is about, so it checks that one with [`Caller::require`].

mod caller;
mod drained;
mod identity;
mod limits;
mod observer;
mod record;
mod refused_object;
#[cfg(test)]
mod tests;
mod token_use;
mod watched;

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use blixard_core::access::methods::{self, Method, Need};
use futures_util::future::BoxFuture;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::service::Routes;
use tonic::{Code, Status};
use tower::ServiceExt as _;

use crate::Server;
use crate::audit::AuditResult;
use crate::principal::LocalUser;
use drained::Drains;
use identity::{Credential, Identity};
use limits::{Account, Limits};
use observer::ObservedCall;
use record::Record;
use token_use::TokenUses;
use watched::{Validity, Watched};

pub(crate) use blixard_core::access::state::token_id;
pub use caller::{Caller, is_root_or_declared_admin};
pub(crate) use identity::TokenCall;
pub use identity::{ApiClient, LOGIN, LocalLogin};
pub use observer::CallObserver;

/// How long a server tries to catch up with the log before it refuses a call. It may not have applied a new token or
/// policy yet.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Where a call arrived, which decides how its caller is identified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listener {
    /// The Unix socket. The kernel names the caller.
    Socket,
    /// `cluster.listen`. The certificate names the node, which may act for a user.
    Nodes,
    /// `api.listen`. A token names the caller.
    Api,
}

/// The middleware of one server. Its clones share their rate limits.
#[derive(Clone)]
pub struct Gate {
    server: Arc<Server>,
    limits: Arc<Limits>,
    drains: Drains,
    token_uses: Arc<TokenUses>,
    observer: Option<Arc<dyn CallObserver>>,
}

/// Services behind the gate.
#[derive(Clone)]
pub struct Guarded {
    gate: Gate,
    listener: Listener,
    routes: Routes,
}

impl Gate {
    pub fn new(server: Server) -> Self {
        Self {
            server: Arc::new(server),
            limits: Arc::default(),
            drains: Drains::default(),
            token_uses: Arc::default(),
            observer: None,
        }
    }

    /// Reports every call to `observer`.
    #[must_use]
    pub fn with_observer(self, observer: Arc<dyn CallObserver>) -> Self {
        Self { observer: Some(observer), ..self }
    }

    /// Puts the gate in front of a listener's services.
    #[must_use]
    pub fn guard(&self, listener: Listener, routes: Routes) -> Guarded {
        Guarded { gate: self.clone(), listener, routes: routes.prepare() }
    }

    fn identify(&self, credential: &Credential) -> Result<Identity, Status> {
        let here = self.server.node;
        let now = self.server.clock.wall();
        self.server.state.read(|state| credential.identify(state, here, now))
    }

    /// Counts one call against the rate limit of its caller.
    fn charge(&self, account: Account) -> Result<(), Status> {
        let limit = self.server.state.read(|state| state.rate_limit(account.user()));
        self.limits.charge(account, limit)
    }

    /// Decides whether a call may reach its handler.
    async fn admit(&self, call: &Call) -> Result<Identity, Box<Refusal>> {
        let identified = self.identify(&call.credential);
        let known = identified.as_ref().ok();
        let account = known.map_or(call.anonymous, |identity| identity.account);
        let refusal = |status, identity| Box::new(Refusal { status, identity, account });
        if let Some(Err(status)) = account.map(|account| self.charge(account)) {
            // A caller with a bad token must learn that, and not be told to retry.
            return Err(match identified {
                Err(invalid) if call.method.need != Need::Nothing => refusal(invalid, None),
                other => refusal(status, other.ok()),
            });
        }
        match identified {
            Ok(identity) if call.is_allowed(&identity) => return Ok(identity),
            Err(_) if call.method.need == Need::Nothing => return Ok(Identity::ANONYMOUS),
            // Catching up cannot repair a malformed token, or one that is known and has expired.
            Err(status) if call.credential.is_unusable() || call.credential.owner(&self.server).is_some() => {
                return Err(refusal(status, None));
            }
            _ => {}
        }
        let caught_up = tokio::time::timeout(CATCH_UP_TIMEOUT, self.server.linearize()).await;
        match self.identify(&call.credential) {
            Ok(identity) if call.is_allowed(&identity) => Ok(identity),
            Ok(identity) => {
                let status = self.server.state.read(|state| identity.lacks(state, call.method));
                Err(refusal(status, Some(identity)))
            }
            Err(status) if matches!(caught_up, Ok(Ok(()))) || call.credential.token().is_none() => {
                Err(refusal(status, None))
            }
            Err(_) => {
                let text = "cannot check the token: this server does not accept it, but has no quorum to confirm that";
                Err(refusal(Status::unavailable(text), None))
            }
        }
    }

    /// Audits a refused call, and returns its error.
    async fn refuse(&self, call: &Call, refusal: Refusal, body: Body) -> Status {
        let Refusal { status, identity, account } = refusal;
        let Some(skipped) = account.map_or(Some(0), |account| self.limits.may_audit_refusal(account)) else {
            return status;
        };
        let by = identity.as_ref().and_then(|identity| identity.principal);
        let record = Record::new(Arc::clone(&self.server), call.method, by, call.credential.token());
        if by.is_none() {
            record
                .unidentified(call.credential.owner(&self.server), call.anonymous.and_then(Account::address));
        }
        if status.code() == Code::PermissionDenied {
            refused_object::describe(&record, call.method, body).await;
        }
        let mut detail = status.message().to_owned();
        if skipped > 0 {
            detail += &format!(" ({skipped} earlier refusals are not listed)");
        }
        record.end(AuditResult::Refused, &detail);
        status
    }

    async fn serve(self, call: Call, routes: Routes, mut request: Request<Body>) -> Response<Body> {
        let observed = ObservedCall::begin(self.observer.clone(), call.method);
        let admitted = self.admit(&call).await;
        // A call that lacks a role or exceeds the rate limit is a use too.
        let identified = admitted.as_ref().map_or_else(|refusal| refusal.identity.as_ref(), Some);
        if let Some(hash) = call.credential.token()
            && identified.is_some_and(|identity| identity.is_use_due)
        {
            self.token_uses.record(&self.server, hash);
        }
        let identity = match admitted {
            Ok(identity) => identity,
            Err(refusal) => {
                observed.refused(refusal.status.code());
                return self.refuse(&call, *refusal, request.into_body()).await.into_http();
            }
        };
        if identity.principal.is_some()
            && let Some(client) = request.extensions().get::<ApiClient>()
        {
            client.mark_authenticated();
        }
        let Call { method, credential, .. } = call;
        let record = Record::new(Arc::clone(&self.server), method, identity.principal, credential.token());
        if credential.token().is_some() {
            request.extensions_mut().insert(TokenCall);
        }
        let caller = Caller::admitted(identity.principal, identity.grants, record);
        let validity = identity.revocable.then(|| Validity::new(self.clone(), credential, &caller));
        request.extensions_mut().insert(caller.clone());
        if let Some(validity) = &validity {
            request = request.map(|body| Body::new(Watched::request(body, validity.clone())));
        }
        let pending = watched::Pending::new(self.server, caller, observed);
        let Ok(response) = routes.oneshot(request).await;
        pending.respond(response, validity)
    }
}

/// A call that has not been admitted yet.
struct Call {
    listener: Listener,
    method: &'static Method,
    credential: Credential,
    /// The rate limit that applies if the caller cannot be identified.
    anonymous: Option<Account>,
}

impl Call {
    fn is_allowed(&self, identity: &Identity) -> bool {
        match (self.method.need, self.listener) {
            // Before there were roles, the socket's group could call the internal methods that do not require root.
            (Need::Node, Listener::Socket) => identity.grants.admin,
            (need, _) => need.is_met_by(&identity.grants),
        }
    }
}

struct Refusal {
    status: Status,
    identity: Option<Identity>,
    account: Option<Account>,
}

impl Guarded {
    /// Whether a call is from a daemon to an internal method. Such calls, which include Raft and heartbeats, take no
    /// lock here and have no rate limit.
    fn is_internal(&self, method: &Method, request: &Request<Body>) -> bool {
        method.need == Need::Node
            && match self.listener {
                Listener::Nodes => true,
                Listener::Socket => request.extensions().get() == Some(&LocalUser(0)),
                Listener::Api => false,
            }
    }

    /// The error for a method that is missing from the permission table.
    fn unknown_method(&self, credential: &Credential) -> Status {
        // A newer client recognises an older daemon by this code.
        let unknown = || Status::unimplemented("this version of blixardd does not have this method");
        self.gate.identify(credential).err().unwrap_or_else(unknown)
    }
}

impl tower::Service<Request<Body>> for Guarded {
    type Response = Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Response<Body>, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let listener = self.listener;
        let routes = self.routes.clone();
        let method = methods::find(request.uri().path());
        if method.is_some_and(|method| self.is_internal(method, &request)) {
            return Box::pin(routes.oneshot(request));
        }
        let mut request = request.map(|body| self.gate.drains.wrap(body));
        let credential = Credential::take(listener, &mut request);
        let Some(method) = method else {
            return Box::pin(std::future::ready(Ok(self.unknown_method(&credential).into_http())));
        };
        let client = request.extensions().get::<ApiClient>();
        let anonymous = (listener == Listener::Api).then(|| Account::Address(client.map(ApiClient::address)));
        let gate = self.gate.clone();
        let call = Call { listener, method, credential, anonymous };
        Box::pin(async move { Ok(gate.serve(call, routes, request).await) })
    }
}
