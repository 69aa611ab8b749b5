//! Authentication: reads a call's credential, and finds its user and roles in the cluster state.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use blixard_api::hint::with_hint;
use blixard_api::reason::{Reason, with_reason};
use blixard_convert::principal::claimed_principal;
use blixard_core::access::methods::{Method, Need};
use blixard_core::access::state::{Grants, UserName};
use blixard_core::model::{ClusterState, Principal, Role};
use blixard_core::time::UnixMillis;
use blixard_model::{NodeId, Sha256Hash};
use blixard_pki::AccessToken;
use tonic::Status;
use tonic::codegen::http::header::AUTHORIZATION;
use tonic::codegen::http::{HeaderValue, Request};
use tonic::metadata::MetadataMap;

use super::Listener;
use super::limits::Account;
use crate::Server;
use crate::principal::{CallingNode, LocalUser, acting_for};

/// The gRPC metadata key under which a host names the Unix account of the user that it acts for.
pub const LOGIN: &str = "blixard-login";

const NEW_TOKEN: &str = "ask an admin for a new one from `blixard token create`";

/// The name of the Unix account of a caller on the local socket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalLogin(pub String);

/// Present in the extensions of a request that an API token has authenticated.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TokenCall;

/// A connection to the TLS API listener. Present in the extensions of its requests.
#[derive(Debug, Clone)]
pub struct ApiClient {
    address: IpAddr,
    authenticated: Arc<AtomicBool>,
}

impl ApiClient {
    pub fn new(address: IpAddr) -> Self {
        Self { address: address.to_canonical(), authenticated: Arc::default() }
    }

    pub const fn address(&self) -> IpAddr {
        self.address
    }

    /// Whether a call with a valid token has been admitted on this connection.
    pub fn is_authenticated(&self) -> bool {
        self.authenticated.load(Ordering::Relaxed)
    }

    pub(super) fn mark_authenticated(&self) {
        self.authenticated.store(true, Ordering::Relaxed);
    }
}

/// What a call presents to identify its caller.
#[derive(Debug, Clone)]
pub(super) enum Credential {
    Local {
        uid: u32,
        login: Option<String>,
    },
    Node {
        node: NodeId,
        forwarded: Option<Principal>,
        login: Option<String>,
    },
    Token(Sha256Hash),
    /// Missing or malformed, for this reason.
    Unusable(&'static str),
}

/// An authenticated caller.
#[derive(Debug)]
pub(super) struct Identity {
    pub(super) principal: Option<Principal>,
    pub(super) grants: Grants,
    /// The rate limit that the caller's calls count against, if any.
    pub(super) account: Option<Account>,
    /// Whether the caller can lose access while a call is open.
    pub(super) revocable: bool,
    /// Whether the caller has an API token whose use should be recorded.
    pub(super) is_use_due: bool,
}

impl Credential {
    /// Reads the credential that counts on this listener. Removes a token, so that no handler can log or forward it.
    pub(super) fn take<B>(listener: Listener, request: &mut Request<B>) -> Self {
        let authorization = request.headers_mut().remove(AUTHORIZATION);
        let extensions = request.extensions();
        match (listener, extensions.get(), extensions.get()) {
            (Listener::Api, ..) => Self::of_header(authorization.as_ref()),
            (Listener::Socket, Some(&LocalUser(uid)), _) => {
                Self::Local { uid, login: extensions.get().map(|LocalLogin(login)| login.clone()) }
            }
            (Listener::Nodes, _, Some(&CallingNode(node))) => {
                let login = request.headers().get(LOGIN).and_then(|login| login.to_str().ok());
                match claimed_principal(&MetadataMap::from_headers(request.headers().clone())) {
                    Ok(forwarded) => Self::Node { node, forwarded, login: login.map(str::to_owned) },
                    Err(_) => Self::Unusable("the forwarded call names no valid caller"),
                }
            }
            _ => Self::Unusable("the caller is not authenticated"),
        }
    }

    fn of_header(authorization: Option<&HeaderValue>) -> Self {
        let Some(authorization) = authorization else {
            return Self::Unusable("the call has no token; send it as `authorization: Bearer TOKEN`");
        };
        let parts = std::str::from_utf8(authorization.as_bytes()).ok().and_then(|text| text.split_once(' '));
        let bearer = parts.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
        bearer.and_then(|(_, token)| token.parse::<AccessToken>().ok()).map_or(
            Self::Unusable("the token is malformed; send the whole token as `authorization: Bearer blx1.…`"),
            |token| Self::Token(token.hash()),
        )
    }

    pub(super) const fn is_unusable(&self) -> bool {
        matches!(self, Self::Unusable(_))
    }

    pub(super) const fn token(&self) -> Option<Sha256Hash> {
        match self {
            Self::Token(hash) => Some(*hash),
            _ => None,
        }
    }

    /// The user that a token belongs to, even if it has expired.
    pub(super) fn owner(&self, server: &Server) -> Option<UserName> {
        let hash = self.token()?;
        server.state.read(|state| state.access.tokens.get(&hash).map(|token| token.user))
    }

    pub(super) fn identify(
        &self,
        state: &ClusterState,
        here: NodeId,
        now: UnixMillis,
    ) -> Result<Identity, Status> {
        let is_server = |node| state.nodes.get(&node).is_some_and(|node| node.roles.contains(&Role::Server));
        match self {
            Self::Unusable(reason) => {
                Err(with_reason(Status::unauthenticated(*reason), Reason::NoCredential))
            }
            // This does not depend on the state, because a server that is joining or was removed is missing from it.
            Self::Local { uid: 0, .. } => Ok(Identity {
                principal: Some(Principal::User { node: here, uid: 0 }),
                grants: Grants::admin(),
                account: None,
                revocable: false,
                is_use_due: false,
            }),
            Self::Local { uid, login } => {
                let by = Principal::User { node: here, uid: *uid };
                Ok(Identity::limited(state, user_of(state, by, login.as_deref())))
            }
            Self::Node { node, forwarded, login } => {
                let by = acting_for(*node, *forwarded, is_server)?;
                if is_server(*node) {
                    // The server that received the call has mapped the login and applied the rate limit.
                    return Ok(Identity { account: None, ..Identity::limited(state, by) });
                }
                Ok(Identity::limited(state, user_of(state, by, login.as_deref())))
            }
            Self::Token(hash) => {
                let invalid = |text: String| with_hint(Status::unauthenticated(text), NEW_TOKEN);
                let Some(token) = state.access.tokens.get(hash) else {
                    return Err(invalid("the token was revoked, or this cluster never issued it".to_owned()));
                };
                if now >= token.expires {
                    return Err(invalid(format!("the token of user {} has expired", token.user)));
                }
                let is_use_due = token.is_use_due(now);
                Ok(Identity { is_use_due, ..Identity::limited(state, Principal::Named { user: token.user }) })
            }
        }
    }
}

/// The declared user that a Unix account acts as, or else the account itself.
fn user_of(state: &ClusterState, account: Principal, login: Option<&str>) -> Principal {
    let (Principal::User { node, .. }, Some(login)) = (account, login) else { return account };
    state.user_of_login(node, login).map_or(account, |user| Principal::Named { user })
}

impl Identity {
    /// The caller of a method that needs no credentials.
    pub(super) const ANONYMOUS: Self = Self {
        principal: None,
        grants: Grants { admin: false, roles: std::collections::BTreeMap::new() },
        account: None,
        revocable: false,
        is_use_due: false,
    };

    fn limited(state: &ClusterState, by: Principal) -> Self {
        let account = match by {
            Principal::Named { user } => Some(Account::User(user)),
            Principal::User { node, uid } if state.access.policy.is_some() => Some(Account::Login(node, uid)),
            _ => None,
        };
        Self { principal: Some(by), grants: state.grants(by), account, revocable: true, is_use_due: false }
    }

    /// The error for a caller who may not call `method`.
    pub(super) fn lacks(&self, state: &ClusterState, method: &Method) -> Status {
        let who = self.principal.map_or_default(|by| by.named(state));
        let needed = match method.need {
            Need::Node => {
                return Status::permission_denied("only the cluster's daemons may call this method");
            }
            Need::Role(role) => format!("the role {role}"),
            Need::Admin | Need::Anyone | Need::Nothing => "an admin".to_owned(),
        };
        let status = Status::permission_denied(format!("{who} is not allowed to do this: it needs {needed}"));
        if matches!(self.principal, Some(Principal::Named { .. })) {
            return with_hint(status, super::caller::ROLE_HINT);
        }
        with_hint(
            status,
            "run the command as root on a server, or ask an admin to add this account to `blixard.cluster.users.NAME.logins`",
        )
    }
}
