//! The Git repositories that the cluster deploys from, and the failed builds with their logs.

use axum::extract::Path;
use blixard_api::v1::{
    BuildLogRequest, FailedBuild, GitopsRepository, GitopsStatus, ListFailedBuildsRequest, ListGitopsRequest,
};
use blixard_view::{lines, short_commit};
use maud::{Markup, html};

use super::{Context, Page, PageResult};
use crate::view::format::{message, plain, time};
use crate::view::status;
use crate::view::widget::{self, cells, optional};

/// The newest ones; `blixard build list` has the rest.
const BUILDS_SHOWN: usize = 10;

pub(super) async fn list(visit: Context) -> PageResult {
    let all = visit.api().gitops().list(ListGitopsRequest { stale: true }).await?.into_inner().repositories;
    let builds =
        visit.api().builds().list(ListFailedBuildsRequest { stale: true }).await?.into_inner().builds;
    let (shown, total) = visit.listing.select(&all, |one| format!("{} {} {}", one.name, one.url, one.commit));
    let table = widget::table(
        ["Repository", "Status", "Commit", "Subject", "Outcome", "Started", "Action"],
        shown.iter().copied().map(repository_row),
    );
    let empty = widget::empty("No repositories", "Declare one in `blixard.cluster.gitops`.");
    let content = html! {
        (widget::heading("GitOps", "blixard gitops list"))
        @for one in shown.iter().filter(|one| !one.error.is_empty()) {
            .notice.bad { p { (one.name) ": " (plain(&one.error)) } p { (message(&one.hint)) } }
        }
        (visit.listing.search_box("Search by name, URL or commit"))
        (visit.listing.results(total, &table, &empty))
        @if !builds.is_empty() {
            h2 { "Failed builds" }
            (widget::table(["Build", "Failed", "Commit", "By", "Detail"], builds.iter().take(BUILDS_SHOWN).map(build_row)))
        }
    };
    Ok(Page::new("GitOps", content))
}

fn build_link(number: u64) -> Markup {
    html! { a.name href={ "builds/" (number) } { "build " (number) } }
}

fn repository_row(one: &GitopsRepository) -> [Markup; 7] {
    let (label, verb) =
        if one.status() == GitopsStatus::Paused { ("Resume", "resume-gitops") } else { ("Sync", "sync") };
    cells![
        html! { span.name title=(one.url) { (one.name) } " " span.muted { (one.branch) } },
        status::of(one.status()),
        short_commit(&one.commit),
        plain(&one.subject),
        html! {
            (status::of(one.outcome())) " "
            @if one.deployment > 0 { a href={ "deployments/" (one.deployment) } { "#" (one.deployment) } }
            @if one.build > 0 { (build_link(one.build)) }
        },
        optional((one.started_at_ms > 0).then(|| time(one.started_at_ms))),
        widget::action(label, verb, &one.name)
    ]
}

fn build_row(build: &FailedBuild) -> [Markup; 5] {
    cells![
        build_link(build.number),
        time(build.at_ms),
        short_commit(&build.commit),
        build.by,
        plain(&build.reason)
    ]
}

pub(super) async fn log(visit: Context, Path(number): Path<u64>) -> PageResult {
    let response = visit.api().builds().log(BuildLogRequest { number }).await?.into_inner();
    let build = response.build.unwrap_or_default();
    let title = format!("Build {}", build.number);
    let content = html! {
        (widget::heading(&title, &format!("blixard build log {}", build.number)))
        (widget::facts(&[
            ("Source", &plain(&build.source)),
            ("Commit", &plain(&build.commit)),
            ("By", &build.by),
            ("Builder", &build.builder),
            ("Failed", &time(build.at_ms)),
        ]))
        #log tabindex="0" role="region" aria-label="Log" { div { @for line in lines(&response.log) { p { (line) } } } }
    };
    Ok(Page { is_live: false, ..Page::new(title, content) })
}
