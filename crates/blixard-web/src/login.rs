//! Signing in with an API token or a one-time link, and signing out.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::extract::Request;
use axum::http::header::SET_COOKIE;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse as _, Redirect, Response};
use blixard_api::reason::{Reason, has_reason};
use blixard_api::v1::WhoAmIRequest;
use maud::html;
use serde::Deserialize;
use tonic::Status;

use crate::session::{BrowserSession, Secret, cookie, posted_form};
use crate::view::{layout, widget};
use crate::{Dashboard, PublicUrl, error};

pub(crate) const TOKEN_SESSION_LIFETIME: Duration = Duration::from_hours(12);
/// Such a session normally ends with the process.
const LINK_SESSION_LIFETIME: Duration = Duration::from_hours(365 * 24);

/// How a browser gets a session.
pub enum Login {
    /// Each user enters an API token, which is sent with their calls.
    Token,
    /// The connection to the API already identifies the user. The first browser that opens the link acts as them.
    Link(OneTimeLink),
}

pub struct OneTimeLink {
    url: PublicUrl,
    code: Secret,
    is_used: AtomicBool,
}

impl OneTimeLink {
    /// Browsers send a host's cookies to all of its ports, and another local port may lead to a guest. The dashboard
    /// therefore gets a random path, to which its cookie is limited.
    pub fn generate(address: SocketAddr) -> Result<Self, Status> {
        let url = PublicUrl::from(address).below(Secret::generate()?.as_str().split_at(16).0);
        Ok(Self { url, code: Secret::generate()?, is_used: AtomicBool::new(false) })
    }

    /// The URL of the dashboard that the link leads to.
    pub fn dashboard_url(&self) -> PublicUrl {
        self.url.clone()
    }

    pub fn href(&self) -> String {
        format!("{}login?code={}", self.url, self.code.as_str())
    }

    fn redeem(&self, request: &Request) -> bool {
        let code = request.uri().query().and_then(|query| query.strip_prefix("code="));
        request.method() == Method::GET
            && code.is_some_and(|code| self.code.matches(code))
            && !self.is_used.swap(true, Ordering::Relaxed)
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Fields {
    token: String,
    /// The page that the user had requested.
    next: String,
}

pub(crate) async fn sign_in(dashboard: &Dashboard, is_signed_in: bool, request: Request) -> Response {
    let (session, next) = match &dashboard.login {
        Login::Link(link) if link.redeem(&request) => (
            dashboard.sessions.begin(String::new(), dashboard.api.clone(), LINK_SESSION_LIFETIME),
            String::new(),
        ),
        Login::Token if request.method() == Method::POST => {
            let Fields { token, next } = posted_form(request).await.unwrap_or_default();
            (with_token(dashboard, &token).await, next)
        }
        _ if is_signed_in => return redirect(&dashboard.url, "").into_response(),
        Login::Link(_) => return form(dashboard, StatusCode::UNAUTHORIZED, "", None),
        Login::Token => return form(dashboard, StatusCode::OK, "", None),
    };
    match session {
        Ok(session) => {
            ([(SET_COOKIE, cookie(&dashboard.url, Some(&session)))], redirect(&dashboard.url, &next))
                .into_response()
        }
        Err(status) => form(dashboard, error::http_status(&status), &next, Some(&status)),
    }
}

async fn with_token(dashboard: &Dashboard, token: &str) -> Result<BrowserSession, Status> {
    let api = dashboard.api.with_token(token)?;
    let user = api.access().who_am_i(WhoAmIRequest::default()).await.map_err(|status| {
        // The API's own message describes an HTTP header.
        if has_reason(&status, Reason::NoCredential) {
            return Status::unauthenticated("this is not a whole API token; a token starts with `blx1.`");
        }
        status
    })?;
    dashboard.sessions.begin(user.into_inner().name, api, TOKEN_SESSION_LIFETIME)
}

/// Redirects to a page of the dashboard. No value of `page` leads to another site.
pub(crate) fn redirect(url: &PublicUrl, page: &str) -> Redirect {
    let page = if page.chars().all(|char| char.is_ascii_graphic()) { page } else { "" };
    Redirect::to(&format!("{}/{}", url.path(), page.trim_start_matches(['/', '\\'])))
}

pub(crate) async fn sign_out(dashboard: &Dashboard, session: &BrowserSession, request: Request) -> Response {
    if let Err(status) = session.check_form(request).await {
        let content = widget::error(&status);
        return layout::standalone(&dashboard.url, StatusCode::FORBIDDEN, "Sign out", &content);
    }
    dashboard.sessions.end(session);
    ([(SET_COOKIE, cookie(&dashboard.url, None))], redirect(&dashboard.url, "login")).into_response()
}

/// The response to a request without a session.
pub(crate) fn required(dashboard: &Dashboard, request: &Request) -> Response {
    let next = if request.method() == Method::GET { request.uri().to_string() } else { String::new() };
    let ended =
        Status::unauthenticated("your session has ended: it has expired, or the daemon has restarted");
    let error = crate::session::has_cookie(request.headers()).then_some(&ended);
    form(dashboard, StatusCode::UNAUTHORIZED, &next, error)
}

pub(crate) fn form(
    dashboard: &Dashboard,
    status: StatusCode,
    next: &str,
    error: Option<&Status>,
) -> Response {
    let content = html! {
        @if let Some(error) = error { (widget::error(error)) }
        @if matches!(dashboard.login, Login::Token) {
            form.stack method="post" action="login" {
                input type="hidden" name="next" value=(next);
                label for="token" { "API token" }
                input #token type="password" name="token" placeholder="blx1.…" autocomplete="current-password"
                    required autofocus;
                button.button.primary { "Sign in" }
            }
            p.muted { "An admin creates tokens with " code { "blixard token create" } ". Without one, run this:" }
        } @else {
            p.muted { "This browser is not signed in. Each link works once. For a new one, run this again:" }
        }
        (widget::command("blixard ui"))
    };
    layout::standalone(&dashboard.url, status, "Sign in", &content)
}
