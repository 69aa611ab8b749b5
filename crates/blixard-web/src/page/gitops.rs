//! The Git repositories that the cluster deploys from, and the failed builds with their logs.

use axum::extract::Path;
use blixard_api::v1::{
    BuildLogRequest, FailedBuild, GitopsRepository, GitopsStatus, ListFailedBuildsRequest,
};
use blixard_api::view::{lines, short_commit};
use maud::{Markup, html};

use super::{Context, Page, PageResult, Visit};
use crate::view::format::{message, plain, time};
use crate::view::status;
use crate::view::widget::{self, cells, optional};

/// The newest ones; `blixard build list` has the rest.
const BUILDS_SHOWN: usize = 10;

pub(super) async fn list(visit: Context) -> PageResult {
    let all = visit.api().read_repositories().await?;
    let builds =
        visit.api().builds().list(ListFailedBuildsRequest { stale: true }).await?.into_inner().builds;
    let (shown, total) = visit
        .listing
        .select(&all, |repository| format!("{} {} {}", repository.name, repository.url, repository.commit));
    let table = widget::table(
        ["Repository", "Status", "Commit", "Subject", "Outcome", "Started", "Action"],
        shown.iter().map(|repository| repository_row(&visit, repository, &builds)),
    );
    let build_rows = builds.iter().take(BUILDS_SHOWN).map(|build| build_row(&visit, build));
    let empty = widget::empty("No repositories", "Declare one in `blixard.cluster.gitops`.");
    let content = html! {
        (widget::heading("GitOps", "blixard gitops list"))
        @for repository in shown.iter().filter(|repository| !repository.error.is_empty()) {
            .notice.bad { p { (repository.name) ": " (plain(&repository.error)) } p { (message(&repository.hint)) } }
        }
        (visit.listing.search_box("Search by name, URL or commit"))
        (visit.listing.results(total, &table, &empty))
        @if !builds.is_empty() {
            h2 { "Failed builds" }
            (widget::table(["Build", "Failed", "Commit", "By", "Detail"], build_rows))
        }
    };
    Ok(Page::new("GitOps", content))
}

fn build_link(visit: &Visit, build: &FailedBuild) -> Markup {
    let number = build.number;
    if visit.may_read_build_logs() && !build.log_denied {
        html! { a.name href={ "builds/" (number) } { "build " (number) } }
    } else {
        html! { span.name { "build " (number) } }
    }
}

fn repository_row(visit: &Visit, repository: &GitopsRepository, builds: &[FailedBuild]) -> [Markup; 7] {
    let action = if repository.control_denied {
        Markup::default()
    } else if repository.status() == GitopsStatus::Paused {
        visit.action("Resume", "resume-gitops", &repository.name)
    } else {
        visit.action("Sync", "sync", &repository.name)
    };
    let build = builds.iter().find(|build| build.number == repository.build);
    cells![
        html! { span.name title=(repository.url) { (repository.name) } " " span.muted { (repository.branch) } },
        status::of(repository.status()),
        short_commit(&repository.commit),
        plain(&repository.subject),
        html! {
            (status::of(repository.outcome())) " "
            @if repository.deployment > 0 { a href={ "deployments/" (repository.deployment) } { "#" (repository.deployment) } }
            @if let Some(build) = build { (build_link(visit, build)) }
        },
        optional((repository.started_at_ms > 0).then(|| time(repository.started_at_ms))),
        action
    ]
}

fn build_row(visit: &Visit, build: &FailedBuild) -> [Markup; 5] {
    let link = build_link(visit, build);
    cells![link, time(build.at_ms), short_commit(&build.commit), build.by, plain(&build.reason)]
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
