//! A VM's facts, charts and recent events.

use std::collections::BTreeMap;

use blixard_api::v1::{Allocation, UsageHistoryRequest};
use blixard_api::view::{mebibytes, short_commit, size};
use blixard_model::definition::CheckOptions;
use blixard_model::legacy;
use blixard_model::legacy::labels::is_reserved;
use maud::{Markup, html};

use super::VmPage;
use crate::error::within;
use crate::page::{PART_TIMEOUT, PageResult, activity, volume};
use crate::view::widget::{self, node_link, optional};
use crate::view::{chart, format};

pub(crate) async fn show(page: VmPage) -> PageResult {
    let memory_mib = page.spec("/resources/memoryMib").as_u64().unwrap_or_default();
    let (guest, charts) =
        futures_util::future::join(guest_figures(&page, memory_mib), charts(&page, memory_mib)).await;
    let events = activity::recent(&page.visit, &page.vm.vm, "").await?;
    let content = html! {
        (facts(&page, memory_mib))
        (guest)
        (charts)
        (events)
        details.card #spec {
            summary { "Spec " span.muted { "· to change it, edit the flake and deploy" } }
            pre { (format!("{:#}", page.spec)) }
        }
    };
    Ok(page.tab("Summary", "blixard vm show", &content))
}

/// The memory, load and volumes that the guest's agent reports.
async fn guest_figures(page: &VmPage, memory_mib: u64) -> Markup {
    let may_report = page.has_agent() && !page.is_host_down && page.vm.running_generation.is_some();
    let nodes = may_report.then(|| page.vm.node.clone()).into_iter().collect();
    let vms = volume::measure(&page.visit, nodes).await.vms;
    let usage = vms.into_iter().find(|usage| usage.vm == page.vm.vm).unwrap_or_default();
    let sample = usage.sample.unwrap_or_default();
    let capacity = memory_mib.saturating_mul(1 << 20);
    html! {
        @if let Some((allocated, load)) = sample.guest_memory_used_bytes.zip(sample.guest_load) {
            section.card.meters aria-label="Reported by the guest" {
                (widget::meter("Guest memory", Some(Allocation { allocated, capacity }), size))
                @for disk in &usage.volumes {
                    (volume::meter(&format!("Volume {}", disk.volume.rsplit(':').next().unwrap_or_default()), disk))
                }
                .meter { span.muted { "Load, last minute" } span { (format!("{load:.2}")) } }
            }
        }
    }
}

async fn charts(page: &VmPage, memory_mib: u64) -> Markup {
    if page.is_host_down {
        return widget::empty("No measurements", "The VM's host does not respond.");
    }
    let request = UsageHistoryRequest { vm: page.vm.vm.clone() };
    match within(PART_TIMEOUT, page.visit.api().monitoring().history(request)).await {
        // A VM's first sample has no rates.
        Ok(history) => match history.get_ref().samples.as_slice() {
            [] | [_] => {
                widget::empty("No measurements", "Charts appear once the VM has run for half a minute.")
            }
            [_, samples @ ..] => chart::usage(samples, memory_mib),
        },
        Err(status) => widget::error(&status),
    }
}

fn facts(page: &VmPage, memory_mib: u64) -> Markup {
    let vm = &page.vm;
    let labels: BTreeMap<String, String> =
        serde_json::from_value(page.spec("/labels").clone()).unwrap_or_default();
    let running = vm.running_generation.filter(|&running| running != vm.generation);
    let settings = serde_json::from_str::<legacy::Spec>(&vm.spec)
        .map_or_default(|spec| blixard_api::view::vm_settings(&spec.into()));
    let generation = html! { (vm.generation) @if let Some(running) = running { " (running " (running) ")" } };
    let urls =
        html! { @for url in vm.ports.iter().flat_map(|port| &port.urls) { div { (widget::url_link(url)) } } };
    let group = html! { @if !vm.group.is_empty() { a href={ "groups/" (vm.group) } { (vm.group) } } };
    widget::facts_and_settings(
        &[
            ("Node", &node_link(&vm.node)),
            ("Started", &optional((vm.started_at_ms > 0).then(|| format::time(vm.started_at_ms)))),
            ("Generation", &generation),
            ("Size", &format!("{} vCPU · {}", page.spec("/resources/vcpus"), mebibytes(memory_mib))),
            ("Health checks", &health_checks(page)),
            ("Failures", &optional((vm.failures > 0).then_some(vm.failures))),
            ("Exit status", &optional(vm.exit_status)),
            ("Address", &vm.address),
            ("DNS name", &vm.dns_name),
            ("Ports", &widget::ports(&vm.ports)),
            ("URL", &urls),
            ("Replica of", &group),
            ("Flake", if vm.flake_name.is_empty() { &vm.source } else { &vm.flake_name }),
            ("Commit", &short_commit(&vm.flake_commit)),
            ("Labels", &widget::labels(&labels, is_reserved)),
        ],
        &settings,
    )
}

fn health_checks(page: &VmPage) -> Markup {
    let checks = page.spec("/health/checks").as_array().map_or_default(Vec::as_slice);
    let options: CheckOptions = serde_json::from_str(&page.vm.check_options).unwrap_or_default();
    html! {
        @if page.has_agent() { div { "guest agent" } } @else if checks.is_empty() { "process only" }
        @for (position, check) in checks.iter().enumerate() {
            div {
                @for value in ["kind", "port", "path"].iter().filter_map(|key| check.get(key)) {
                    (value.as_str().map_or_else(|| value.to_string(), str::to_owned)) " "
                }
                @if let Some(options) = options.get(&position) { "(" (options) ")" }
            }
        }
    }
}
