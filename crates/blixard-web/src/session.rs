//! Browser sessions. They are kept in memory, and the browser holds only a random ID.

use std::time::Duration;

use axum::extract::{DefaultBodyLimit, Form, FromRequest as _, Request};
use axum::http::header::COOKIE;
use axum::http::{HeaderMap, Method};
use parking_lot::{Mutex, MutexGuard};
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;

use crate::{Api, PublicUrl};

const COOKIE_PREFIX: &str = "blixard-session=";
/// A further sign-in ends the same user's oldest session.
pub(crate) const SESSIONS_PER_USER: usize = 32;
const FORM_MAX: usize = 16 << 10;
const FORM_TIMEOUT: Duration = Duration::from_secs(10);

/// 160 random bits, as text that needs no escaping.
#[derive(Clone)]
pub(crate) struct Secret(String);

impl Secret {
    pub(crate) fn generate() -> Result<Self, Status> {
        let mut bytes = [0; 20];
        SystemRandom::new().fill(&mut bytes).map_err(|_| Status::internal("cannot get random numbers"))?;
        Ok(Self(data_encoding::BASE32_DNSSEC.encode(&bytes)))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Compares hashes, so that the time taken reveals nothing about the secret.
    pub(crate) fn matches(&self, text: &str) -> bool {
        digest(&SHA256, self.0.as_bytes()).as_ref() == digest(&SHA256, text.as_bytes()).as_ref()
    }
}

#[derive(Clone)]
pub(crate) struct BrowserSession {
    id: Secret,
    /// Makes calls as the session's user.
    pub(crate) api: Api,
    /// Each form contains this value, which other websites cannot read.
    pub(crate) csrf: Secret,
    expires: Instant,
    alive: watch::Receiver<()>,
}

impl BrowserSession {
    /// Completes when the user signs out or the session expires.
    pub(crate) async fn ended(mut self) {
        let _ = tokio::time::timeout_at(self.expires, self.alive.changed()).await;
    }

    /// Fails unless the request submits a form of this session.
    pub(crate) async fn check_form(&self, request: Request) -> Result<(), Status> {
        #[derive(Deserialize)]
        struct Fields {
            csrf: String,
        }
        match posted_form::<Fields>(request).await {
            Some(fields) if self.csrf.matches(&fields.csrf) => Ok(()),
            _ => Err(Status::permission_denied(
                "the form is not from this session; reload the page and try again",
            )),
        }
    }
}

pub(crate) async fn posted_form<T: DeserializeOwned>(mut request: Request) -> Option<T> {
    if request.method() != Method::POST {
        return None;
    }
    DefaultBodyLimit::max(FORM_MAX).apply(&mut request);
    Some(tokio::time::timeout(FORM_TIMEOUT, Form::from_request(request, &())).await.ok()?.ok()?.0)
}

struct Entry {
    user: String,
    session: BrowserSession,
    _alive: watch::Sender<()>,
}

/// The sessions, oldest first.
#[derive(Default)]
pub(crate) struct Sessions(Mutex<Vec<Entry>>);

impl Sessions {
    fn current(&self) -> MutexGuard<'_, Vec<Entry>> {
        let (mut entries, now) = (self.0.lock(), Instant::now());
        entries.retain(|entry| entry.session.expires > now);
        entries
    }

    pub(crate) fn begin(&self, user: String, api: Api, lifetime: Duration) -> Result<BrowserSession, Status> {
        let (sender, alive) = watch::channel(());
        let (id, csrf) = (Secret::generate()?, Secret::generate()?);
        let session = BrowserSession { id, api, csrf, expires: Instant::now() + lifetime, alive };
        let mut entries = self.current();
        let mut sessions = entries.iter().enumerate().filter(|(_, entry)| entry.user == user);
        if let Some((oldest, _)) = sessions.nth_back(SESSIONS_PER_USER - 1) {
            entries.remove(oldest);
        }
        entries.push(Entry { user, session: session.clone(), _alive: sender });
        Ok(session)
    }

    pub(crate) fn find(&self, headers: &HeaderMap) -> Option<BrowserSession> {
        // Other applications on the same host may have set cookies that are not ASCII.
        let cookies =
            headers.get_all(COOKIE).iter().flat_map(|all| all.as_bytes().split(|&byte| byte == b';'));
        let ids =
            cookies.filter_map(|cookie| str::from_utf8(cookie).ok()?.trim().strip_prefix(COOKIE_PREFIX));
        let entries = self.current();
        // Dashboards at enclosing paths have cookies of the same name.
        let found = ids.take(4).find_map(|id| entries.iter().find(|entry| entry.session.id.matches(id)));
        found.map(|entry| entry.session.clone())
    }

    pub(crate) fn end(&self, session: &BrowserSession) {
        self.current().retain(|entry| entry.session.id.0 != session.id.0);
    }
}

/// The `Set-Cookie` value that stores a session's ID, or that removes it.
pub(crate) fn cookie(url: &PublicUrl, session: Option<&BrowserSession>) -> String {
    let value = session.map_or("; Max-Age=0", |session| session.id.as_str());
    let path = if url.path().is_empty() { "/" } else { url.path() };
    let secure = if url.is_https() { "; Secure" } else { "" };
    format!("{COOKIE_PREFIX}{value}; Path={path}; HttpOnly; SameSite=Lax{secure}")
}

/// Whether the browser has signed in at some time.
pub(crate) fn has_cookie(headers: &axum::http::HeaderMap) -> bool {
    headers.get_all(COOKIE).iter().any(|all| all.to_str().is_ok_and(|all| all.contains(COOKIE_PREFIX)))
}
