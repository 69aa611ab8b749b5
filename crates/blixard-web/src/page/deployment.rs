//! The list of deployments, and the waves and changes of one.

use axum::extract::Path;
use blixard_api::v1::{
    DeploymentRecord, DeploymentStatus, DeploymentStep, ListDeploymentsRequest, VmSummary,
};
use blixard_api::view::{Label as _, flake_of, short_commit, time_taken};
use maud::{Markup, html};
use tonic::Status;

use super::{Context, Page, PageResult, Visit};
use crate::action::Action;
use crate::view::format::{self, message};
use crate::view::status;
use crate::view::widget::{self, cells, optional, vm_link, vm_name};

fn progress(record: &DeploymentRecord) -> Markup {
    html! {
        .meter {
            span { (record.vms_done) " of " (record.vms) }
            progress aria-label="VMs done" value=(record.vms_done) max=(record.vms.max(1)) {}
        }
    }
}

pub(super) async fn list(visit: Context) -> PageResult {
    let request = ListDeploymentsRequest { stale: true, ..Default::default() };
    let all = visit.api().deployments().list(request).await?.into_inner().deployments;
    let text = |record: &DeploymentRecord| {
        let DeploymentRecord { number, commit, by, .. } = record;
        format!("#{number} {} {commit} {by} {}", flake_of(record), record.status().label())
    };
    let (shown, total) = visit.listing.select(&all, text);
    let rows = shown.iter().map(|record| {
        cells![
            html! { a.name href={ "deployments/" (record.number) } { "#" (record.number) " " (record.kind().label()) } },
            status::of(record.status()),
            progress(record),
            flake_of(record),
            short_commit(&record.commit),
            record.by,
            format::time(record.started_at_ms),
        ]
    });
    let table = widget::table(["Deployment", "Status", "VMs done", "Flake", "Commit", "By", "Started"], rows);
    let content = html! {
        (widget::heading("Deployments", "blixard deployment list"))
        (visit.listing.search_box("Search by flake, commit, user or status"))
        (visit.listing.results(total, &table, &widget::empty("No deployments yet", super::vm::FIRST_DEPLOYMENT)))
    };
    Ok(Page::new("Deployments", content))
}

pub(super) async fn show(visit: Context, Path(number): Path<u64>) -> PageResult {
    let mut record = visit.api().read_deployment(number).await?;
    record.steps.sort_by_key(|step| step.wave.max(1));
    let rollbacks = rollbacks(&visit, &record).await;
    let (steps, total) =
        visit.listing.select(&record.steps, |step| format!("{} {}", step.vm, step.status().label()));
    let took = time_taken(record.started_at_ms, record.ended_at_ms);
    let title = format!("Deployment {}", record.number);
    let content = html! {
        header.heading {
            a.parent href="deployments" { "Deployments" }
            h1 { (title) } (status::of(record.status()))
            .actions { (controls(&visit, &record)) (rollbacks) }
        }
        @if !record.reason.is_empty() { .notice.bad { (message(&record.reason)) } }
        (widget::facts(&[
            ("VMs done", &progress(&record)),
            ("Kind", &record.kind().label()),
            ("Flake", &flake_of(&record)),
            ("Commit", &short_commit(&record.commit)),
            ("By", &record.by),
            ("Started", &format::time(record.started_at_ms)),
            ("Took", &optional(took)),
            ("Deleted replicas", &record.removed.join(", ")),
        ]))
        .toolbar #waves { h2 { "Waves" } (visit.listing.search_box("Search by VM or status")) }
        (visit.listing.results(total, &waves(&steps), &widget::empty("No waves", "This deployment started no VM.")))
        (changes(&steps))
    };
    Ok(Page::new(title, content))
}

/// The part of a deployment that concerns these VMs, with the controls of the whole deployment while it is in progress.
pub(super) async fn rollout(visit: &Visit, number: u64, vms: &[&VmSummary]) -> Result<Markup, Status> {
    let record = visit.api().read_deployment(number).await?;
    let mut steps: Vec<_> =
        record.steps.iter().filter(|step| vms.iter().any(|vm| vm.vm == step.vm)).collect();
    steps.sort_by_key(|step| step.wave.max(1));
    Ok(html! {
        .heading #rollout {
            h2 { "Rollout" }
            a href={ "deployments/" (number) } { "#" (number) " " (record.kind().label()) }
            (status::of(record.status()))
            span.muted { (format::time(record.started_at_ms)) @if !record.by.is_empty() { " by " (record.by) } }
            @if record.ended_at_ms.is_none() { .actions { (controls(visit, &record)) } }
        }
        @if !record.reason.is_empty() { .notice.bad { (message(&record.reason)) } }
        @if !steps.is_empty() { (waves(&steps)) }
    })
}

fn controls(visit: &Visit, record: &DeploymentRecord) -> Markup {
    let number = record.number;
    let status = record.status();
    html! {
        @if record.ended_at_ms.is_none() && visit.may_control(record) {
            @if status == DeploymentStatus::AwaitingPromotion { (visit.action("Promote", "promote", number)) }
            @if status == DeploymentStatus::Paused { (visit.action("Resume", "resume", number)) }
            @if status == DeploymentStatus::Running { (visit.action("Pause", "pause", number)) }
            (visit.action("Abort", "abort", number))
        }
    }
}

/// The rollbacks that the server's previews accept: the flake's next one on its newest page and on that of the deployment
/// that it undoes, and otherwise the return to this deployment.
async fn rollbacks(visit: &Visit, record: &DeploymentRecord) -> Markup {
    let number = record.number;
    if record.ended_at_ms.is_none() || !visit.may_control(record) {
        return Markup::default();
    }
    let preview = |action: Action| async move {
        Some(visit.api().deployments().preview_rollback(action.rollback(None)).await.ok()?.into_inner())
    };
    if let Some(shown) = preview(Action::Undo(number)).await.and_then(|preview| preview.shown)
        && [shown.from, shown.newest].contains(&number)
    {
        return visit.action(&format!("Roll back #{}", shown.from), "undo", number);
    }
    preview(Action::RollBackTo(number))
        .await
        .map_or_default(|_| visit.action(&format!("Roll back to #{number}"), "rollback", number))
}

fn waves(steps: &[&DeploymentStep]) -> Markup {
    html! {
        ol.card.waves {
            @for wave in steps.chunk_by(|step, next| step.wave.max(1) == next.wave.max(1)) {
                li {
                    h3 { "Wave " (wave.first().map_or(1, |step| step.wave.max(1))) }
                    ul {
                        @for step in wave {
                            li {
                                span { (vm_link(&step.vm)) @if step.canary { " " span.tag { "canary" } } }
                                span { (status::of(step.status())) }
                                span.muted {
                                    @if let Some(before) = step.generation_before { "generation " (before) " → " (step.generation) }
                                    @else { "new" }
                                    @if !step.reason.is_empty() { " · " (message(&step.reason)) }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Comparing closures runs Nix, so the browser loads each diff once, when it is unfolded.
fn changes(steps: &[&DeploymentStep]) -> Markup {
    let changed = steps.iter().filter_map(|step| Some((step, step.generation_before?)));
    html! {
        @for (index, (step, before)) in changed.enumerate() {
            @if index == 0 { h2 { "Changes" } }
            details.card id={ "changes-" (step.vm) } data-keep open[index == 0] {
                summary { (vm_name(&step.vm)) }
                a data-load href={ "vms/" (step.vm) "/diff?from=" (before) "&to=" (step.generation) } { "Show the changes" }
            }
        }
    }
}
