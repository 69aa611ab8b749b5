//! A VM's generations, and the differences between two of them.

use axum::extract::Query;
use blixard_api::v1::{ClosureDiff, DiffRequest, DiffResponse, GenerationOutcome};
use blixard_api::view::{short_commit, size};
use maud::{Markup, html};
use serde::Deserialize;

use super::VmPage;
use crate::page::Page;
use crate::view::format;
use crate::view::status::{self, BUSY, GOOD, IDLE, badge};
use crate::view::widget::{self, cells, optional, vm_name};

pub(crate) async fn list(page: VmPage) -> Page {
    let vm = &page.vm;
    let mut generations: Vec<_> = vm.generations.iter().collect();
    generations.sort_by_key(|generation| std::cmp::Reverse(generation.number));
    let oldest = generations.last().map(|generation| generation.number);
    let rows = generations.iter().map(|generation| {
        let state = html! {
            @if vm.running_generation == Some(generation.number) { (badge(GOOD, "running")) }
            @else if vm.generation == generation.number { (badge(BUSY, "target")) }
            @else { (badge(IDLE, "inactive")) }
        };
        let verb = if generation.number < vm.generation { "Roll back" } else { "Restore" };
        let actions = html! {
            .actions {
                @if oldest != Some(generation.number) { a.button href={ "vms/" (vm.vm) "/diff?to=" (generation.number) } { "Changes" } }
                @if generation.number != vm.generation { (page.visit.action(verb, "rollback-vm", format!("{}/{}", vm.vm, generation.number))) }
            }
        };
        let closure_size = generation.closure.as_ref().map(|closure| size(closure.nar_size));
        let deployment = html! {
            @if generation.deployment_number > 0 {
                a href={ "deployments/" (generation.deployment_number) } { "#" (generation.deployment_number) } " "
            }
            @if !generation.commit.is_empty() { code { (short_commit(&generation.commit)) } }
        };
        let outcome = Some(generation.outcome()).filter(|outcome| *outcome != GenerationOutcome::Unspecified);
        let outcome = optional(outcome.map(status::of));
        cells![generation.number, state, outcome, deployment, format::time(generation.at_ms), generation.by, optional(closure_size), actions]
    });
    let table = widget::table(
        ["Generation", "Status", "Outcome", "Deployment", "Deployed", "By", "Closure", "Actions"],
        rows,
    );
    page.tab("Generations", "blixard vm history", &table)
}

#[derive(Deserialize)]
pub(crate) struct Range {
    from: Option<u64>,
    to: Option<u64>,
}

pub(crate) async fn diff(page: VmPage, Query(Range { from, to }): Query<Range>) -> Page {
    // Generations do not change, and comparing them runs Nix.
    let diff = if page.visit.is_update {
        Markup::default()
    } else {
        let diff = page.visit.api().deploy().diff(DiffRequest { vm: page.vm.vm.clone(), from, to }).await;
        diff.map_or_else(|status| widget::error(&status), |diff| changes(diff.get_ref()))
    };
    let content = html! { #diff.kept data-keep { .stack data-part { (diff) } } };
    page.tab("Generations", "blixard vm history", &content)
}

fn changes(diff: &DiffResponse) -> Markup {
    let settings = diff.spec_changes.iter().map(|change| {
        [html! { code { (change.key) } }, html! { del { (change.before) } }, html! { ins { (change.after) } }]
    });
    html! {
        .toolbar {
            h3 { "Generation " (diff.from) " → " (diff.to) }
            (widget::command(&format!("blixard vm diff {} {} {}", vm_name(&diff.vm), diff.from, diff.to)))
        }
        @if diff.spec_changes.is_empty() { p.muted { "The spec is unchanged." } }
        @else { (widget::table(["Setting", "Before", "After"], settings)) }
        (optional(diff.closure.as_ref().map(closure_changes)))
    }
}

fn closure_changes(diff: &ClosureDiff) -> Markup {
    let packages = diff.packages.iter().map(|package| {
        let sizes = format!("{} → {}", size(package.size_before), size(package.size));
        cells![
            package.name,
            status::of(package.change()),
            package.versions_before.join(", "),
            package.versions.join(", "),
            sizes
        ]
    });
    let units = diff.units.iter().map(|unit| cells![unit.name, status::of(unit.change())]);
    html! {
        @if !diff.packages.is_empty() { (widget::table(["Package", "Change", "Before", "After", "Size"], packages)) }
        @if !diff.units.is_empty() { (widget::table(["systemd unit", "Change"], units)) }
        p.muted {
            "Closure: " @if let Some(before) = diff.size_before { (size(before)) " → " } (size(diff.size))
            @if diff.rebuilt > 0 { " · packages rebuilt at the same version: " (diff.rebuilt) }
            @if !diff.note.is_empty() { " · " (format::message(&diff.note)) }
        }
    }
}
