//! The routes that need a session, and the context that their handlers share.

mod activity;
mod confirm;
mod data;
mod deployment;
mod domain;
mod gitops;
mod group;
mod node;
mod overview;
mod permission;
mod preview;
mod task;
mod team;
mod vm;
mod volume;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use blixard_api::v1::{ClusterHealth, ClusterHealthRequest, WhoAmIRequest, WhoAmIResponse};
use maud::Markup;
use tonic::{Code, Status};
use tower::ServiceExt as _;

use crate::error::{self, PageError, within};
use crate::session::BrowserSession;
use crate::view::layout;
use crate::view::listing::Listing;
use crate::{Api, Dashboard, Login, PublicUrl, login, terminal};

const PAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// The limit for a part that the rest of its page can do without.
const PART_TIMEOUT: Duration = Duration::from_secs(5);

/// The content of a page, without the navigation around it.
#[derive(Clone)]
pub(crate) struct Page {
    pub(crate) title: String,
    pub(crate) content: Markup,
    pub(crate) status: StatusCode,
    /// Whether the browser keeps requesting the page to update it.
    pub(crate) is_live: bool,
}

impl Page {
    pub(crate) fn new(title: impl Into<String>, content: Markup) -> Self {
        Self { title: title.into(), content, status: StatusCode::OK, is_live: true }
    }
}

impl IntoResponse for Page {
    fn into_response(self) -> Response {
        Extension(self).into_response()
    }
}

type PageResult = Result<Page, PageError>;

/// One request of a signed-in user.
pub(crate) struct Visit {
    pub(crate) url: PublicUrl,
    pub(crate) session: BrowserSession,
    pub(crate) user: WhoAmIResponse,
    /// This call makes the server catch up with the log, or reports that it cannot. Pages then read its local state, so
    /// that they also work without a quorum.
    pub(crate) health: ClusterHealth,
    pub(crate) listing: Listing,
    /// The path and query of the request, below the dashboard's URL.
    pub(crate) location: String,
    /// Whether the browser has the page already. It then keeps the parts with `data-keep`, so those need not be loaded.
    is_update: bool,
}

pub(crate) type Context = Extension<Arc<Visit>>;

impl Visit {
    fn api(&self) -> &Api {
        &self.session.api
    }

    /// The user's role in a tenant, or `admin`.
    fn role_in(&self, tenant: &str) -> Option<&str> {
        if self.user.admin { Some("admin") } else { self.user.roles.get(tenant).map(String::as_str) }
    }

    async fn load(&mut self) -> Result<(), Status> {
        self.user =
            self.api().access().who_am_i(WhoAmIRequest { lists_permissions: true }).await?.into_inner();
        self.health = self.api().monitoring().health(ClusterHealthRequest::default()).await?.into_inner();
        Ok(())
    }
}

pub(crate) fn routes() -> Router {
    Router::new()
        .route("/", get(overview::show))
        .route("/vms", get(vm::list))
        .route("/vms/{tenant}/{name}", get(vm::summary::show))
        .route("/vms/{tenant}/{name}/logs", get(vm::access::logs))
        .route("/vms/{tenant}/{name}/terminal", get(vm::access::terminal))
        .route("/vms/{tenant}/{name}/socket", get(terminal::connect))
        .route("/vms/{tenant}/{name}/generations", get(vm::generations::list))
        .route("/vms/{tenant}/{name}/diff", get(vm::generations::diff))
        .route("/vms/{tenant}/{name}/placement", get(vm::placement::show))
        .route("/vms/{tenant}/{name}/data", get(vm::data::show))
        .route("/vms/{tenant}/{name}/backups", get(vm::data::backups))
        .route("/vms/{tenant}/{name}/runs", get(task::runs))
        .route("/groups", get(group::list))
        .route("/groups/{tenant}/{name}", get(group::show))
        .route("/groups/{tenant}/{name}/logs", get(group::logs::show))
        .route("/deployments", get(deployment::list))
        .route("/deployments/{number}", get(deployment::show))
        .route("/gitops", get(gitops::list))
        .route("/builds/{number}", get(gitops::log))
        .route("/nodes", get(node::list))
        .route("/nodes/{name}", get(node::show))
        .route("/domains", get(domain::list))
        .route("/volumes", get(volume::list))
        .route("/backups", get(data::show))
        .route("/tasks", get(task::list))
        .route("/tenants", get(team::tenants))
        .route("/secrets", get(team::secrets))
        .route("/tokens", get(team::tokens))
        .route("/events", get(activity::events))
        .route("/audit", get(activity::audit))
        .route("/actions/{*action}", get(confirm::ask).post(confirm::run))
}

pub(crate) async fn respond(
    dashboard: &Dashboard,
    session: BrowserSession,
    mut request: Request,
) -> Response {
    let mut visit = Visit {
        url: dashboard.url.clone(),
        session,
        user: WhoAmIResponse::default(),
        health: ClusterHealth::default(),
        listing: Listing::of(request.uri()),
        location: request.uri().to_string(),
        is_update: request.headers().contains_key("blixard-update"),
    };
    match within(PAGE_TIMEOUT, visit.load()).await {
        Ok(()) => {}
        Err(status) if status.code() == Code::Unauthenticated && matches!(dashboard.login, Login::Token) => {
            dashboard.sessions.end(&visit.session);
            return login::form(dashboard, StatusCode::UNAUTHORIZED, &visit.location, Some(&status));
        }
        Err(status) => return layout::framed(&visit, &error::page(&status)),
    }
    let visit = Arc::new(visit);
    request.extensions_mut().insert(Arc::clone(&visit));
    let handled = dashboard.pages.clone().oneshot(request);
    let response = within(PAGE_TIMEOUT, async { Ok(handled.await) }).await;
    let mut response = response.map_err(PageError::from).into_response();
    match response.extensions_mut().remove::<Page>() {
        Some(page) => {
            if page.status == StatusCode::NOT_FOUND
                && let Some(location) = page_of_group(&visit).await
            {
                return login::redirect(&visit.url, &location).into_response();
            }
            let mut headers = std::mem::take(response.headers_mut());
            headers.remove(axum::http::header::CONTENT_LENGTH);
            (headers, layout::framed(&visit, &page)).into_response()
        }
        None if response.status().is_client_error() => layout::framed(&visit, &error::page(&no_such_page())),
        None => response,
    }
}

/// A group can stand where a VM does, as in the CLI.
async fn page_of_group(visit: &Visit) -> Option<String> {
    let name = visit.location.strip_prefix("/vms/")?.parse().ok()?;
    within(PART_TIMEOUT, group::find(visit, &name)).await.ok().map(|_| format!("groups/{name}"))
}

fn no_such_page() -> Status {
    Status::not_found("the dashboard has no page at this address")
}
