//! The web dashboard. It renders HTML from the public gRPC API, so every page and action has the roles, rate limits and
//! audit entries of the CLI. `blixardd` serves it at `web.listen`, and `blixard ui` serves it on the user's machine.
//!
//! ```text
//! request → check Host and Origin → assets | sign-in | session → page or action → layout → security headers
//! ```

mod action;
mod api;
mod assets;
mod error;
mod guard;
mod listener;
mod login;
mod page;
mod public_url;
mod session;
mod terminal;
#[cfg(test)]
mod tests;
mod view;

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use tokio::net::TcpListener;

pub use api::Api;
pub use login::{Login, OneTimeLink};
pub use public_url::{InvalidUrl, PublicUrl};
use session::Sessions;

/// One instance of the dashboard, with its sessions.
pub struct Dashboard {
    api: Api,
    login: Login,
    url: PublicUrl,
    sessions: Sessions,
    pages: Router,
}

impl Dashboard {
    /// `url` is the address that browsers use. Requests for any other host are refused.
    pub fn new(api: Api, login: Login, url: PublicUrl) -> Self {
        Self { api, login, url, sessions: Sessions::default(), pages: page::routes() }
    }

    /// Serves HTTP until the future is dropped.
    pub async fn serve(self, listener: TcpListener) {
        listener::serve(Arc::new(self), listener).await;
    }

    async fn respond(&self, mut request: Request) -> Response {
        let response = match guard::admit(&self.url, &mut request) {
            Ok(()) => self.route(request).await,
            Err(refusal) => axum::response::IntoResponse::into_response(refusal),
        };
        guard::with_security_headers(response)
    }

    async fn route(&self, request: Request) -> Response {
        let session = self.sessions.find(request.headers());
        match (request.uri().path(), session) {
            (path, _) if path.starts_with(assets::PREFIX) => assets::respond(&request),
            ("/logout", Some(session)) => login::sign_out(self, &session, request).await,
            ("/login", session) => login::sign_in(self, session.is_some(), request).await,
            (_, Some(session)) => page::respond(self, session, request).await,
            (_, None) => login::required(self, &request),
        }
    }
}
