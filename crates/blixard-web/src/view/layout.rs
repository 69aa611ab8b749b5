//! The HTML document, and the navigation around a page.

use axum::http::StatusCode;
use axum::response::{Html, IntoResponse as _, Response};
use blixard_api::v1::WhoAmIResponse;
use blixard_api::view::caller_roles;
use blixard_api::view::sanitize::escape_bidi;
use maud::{DOCTYPE, Markup, html};

use super::format::message;
use super::status;
use super::widget::icon;
use crate::PublicUrl;
use crate::page::{Page, Visit};

/// The path, name and icon of each section.
const SECTIONS: [(&str, &str, &str); 13] = [
    ("", "Overview", "M4 4h7v9H4zM15 4h5v5h-5zM15 13h5v7h-5zM4 17h7v3H4z"),
    ("vms", "VMs", "M12 3l8 4.5v9L12 21l-8-4.5v-9zM4 7.5l8 4.5 8-4.5M12 12v9"),
    ("groups", "Groups", "M12 3l9 5-9 5-9-5zM3 12l9 5 9-5M3 16l9 5 9-5"),
    ("deployments", "Deployments", "M12 15V4M7 9l5-5 5 5M4 15v5h16v-5"),
    (
        "gitops",
        "GitOps",
        "M7 3v12M4 18a3 3 0 1 0 6 0a3 3 0 1 0-6 0M14 6a3 3 0 1 0 6 0a3 3 0 1 0-6 0M17 9q0 7-7 9",
    ),
    ("nodes", "Nodes", "M4 4h16v6H4zM4 14h16v6H4zM7 7h1M7 17h1"),
    ("domains", "Domains", "M3 12a9 9 0 1 0 18 0a9 9 0 1 0-18 0h18M12 3q7 9 0 18-7-9 0-18"),
    ("volumes", "Volumes", "M5 6a7 3 0 1 0 14 0a7 3 0 1 0-14 0v12a7 3 0 0 0 14 0V6M5 12a7 3 0 0 0 14 0"),
    ("backups", "Backups", "M3 4h18v5H3zM5 9v11h14V9M10 13h4"),
    ("tasks", "Tasks", "M3 12a9 9 0 1 0 18 0a9 9 0 1 0-18 0M12 7v5l3 2"),
    (
        "tenants",
        "Teams",
        "M6 8a3 3 0 1 0 6 0a3 3 0 1 0-6 0M3 20a6 6 0 0 1 12 0M16 5a3 3 0 0 1 0 6M17 14.5a6 6 0 0 1 4 5.5",
    ),
    ("events", "Events", "M3 12h4l3-7 4 14 3-7h4"),
    ("audit", "Audit", "M12 3l8 3v6q0 6-8 9-8-3-8-9V6zM9 12l2 2 4-4"),
];

fn document(url: &PublicUrl, status: StatusCode, title: &str, body: &Markup) -> Response {
    let document = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                base href={ (url.path()) "/" };
                title { (title) " · Blixard" }
                link rel="icon" href="assets/logo.svg";
                link rel="stylesheet" href="assets/layout.css";
                link rel="stylesheet" href="assets/widgets.css";
                link rel="stylesheet" href="assets/pages.css";
                script type="module" src="assets/controls.js" {}
            }
            body { (body) #toast role="status" {} }
        }
    };
    (status, Html(escape_bidi(&document.0))).into_response()
}

fn brand() -> Markup {
    html! { a.brand href="./" { img src="assets/logo.svg" alt="" width="26" height="26"; "Blixard" } }
}

/// A page for a browser without a session.
pub(crate) fn standalone(url: &PublicUrl, status: StatusCode, title: &str, content: &Markup) -> Response {
    let body = html! { main.standalone { (brand()) .card.panel { h1 { (title) } (content) } } };
    document(url, status, title, &body)
}

pub(crate) fn framed(visit: &Visit, page: &Page) -> Response {
    let body = html! {
        a.skip href={ "." (visit.location) "#main" } { "Skip to content" }
        #offline.notice.bad role="alert" hidden { "The connection is lost, so this page is out of date. Retrying…" }
        #app data-live[page.is_live] {
            (sidebar(visit, page))
            main #main tabindex="-1" {
                @if !visit.health.stale.is_empty() {
                    .notice.warning { strong { "This page may be out of date" } p { (message(&visit.health.stale)) } }
                }
                (page.content)
            }
        }
        dialog #dialog aria-labelledby="question" {}
    };
    document(&visit.url, page.status, &page.title, &body)
}

fn sidebar(visit: &Visit, page: &Page) -> Markup {
    let current = visit.location.split(['/', '?']).nth(1);
    let current = current.map(|path| if matches!(path, "secrets" | "tokens") { "tenants" } else { path });
    html! {
        aside.sidebar {
            (brand())
            nav aria-label="Sections" {
                @for (path, name, shape) in SECTIONS {
                    a href={ "./" (path) } aria-current=[(current == Some(path)).then_some("page")] {
                        (icon(shape)) (name)
                        @if let ("", Some(worst)) = (path, visit.health.problems.first()) {
                            span.count.(status::severity(worst.severity()).tone) {
                                (visit.health.problems_total) span.hidden-label { " to check" }
                            }
                        }
                    }
                }
            }
            @if page.is_live {
                @let is_offline = page.status.is_server_error();
                button #pause.paused[is_offline] type="button" data-keep title="Pause or resume updates" { @if is_offline { "Offline" } @else { "Live" } }
            }
            form.account method="post" action="logout" {
                div {
                    strong { (visit.user.name) }
                    @if visit.user != WhoAmIResponse::default() { span.muted { (caller_roles(&visit.user)) } }
                }
                input type="hidden" name="csrf" value=(visit.session.csrf.as_str());
                button aria-label="Sign out" title="Sign out" { (icon("M10 4H5v16h5M10 12h10M16 8l4 4-4 4")) }
            }
        }
    }
}
