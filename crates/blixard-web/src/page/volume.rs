//! The list of volumes.

use std::collections::BTreeSet;

use blixard_api::v1::{Allocation, UsageRequest, UsageResponse, Volume, VolumeState, VolumeUsage};
use blixard_api::view::{Label as _, mebibytes, size, volume_usage, volume_use};
use blixard_model::Backing;
use maud::{Markup, html};

use super::{Context, PART_TIMEOUT, Page, PageResult, Visit};
use crate::error::within;
use crate::view::status::{BAD, BUSY, Badge, GOOD, IDLE, WARNING, badge};
use crate::view::widget::{self, cells, node_link, vm_name};

pub(super) async fn list(visit: Context) -> PageResult {
    let all = visit.api().read_volumes().await?;
    let (shown, total) = visit
        .listing
        .select(&all, |volume| format!("{} {} {}", volume.volume, volume.node, status(volume).text));
    let table = table(&visit, &shown).await;
    let empty = widget::empty("No volumes", "Give a VM a disk with `blixard.vm.volumes` in your flake.");
    let content = html! {
        (widget::heading("Volumes", "blixard volume list"))
        (visit.listing.search_box("Search by name, node or status"))
        (visit.listing.results(total, &table, &empty))
    };
    Ok(Page::new("Volumes", content))
}

pub(super) async fn table(visit: &Visit, shown: &[&Volume]) -> Markup {
    let nodes = shown.iter().filter(|volume| volume.in_use).map(|volume| volume.node.clone()).collect();
    let measured = volume_usage(measure(visit, nodes).await);
    let rows = shown.iter().map(|volume| {
        let name = match volume.volume.split_once(':') {
            Some((vm, _)) if volume.wanted => {
                html! { a.name href={ "vms/" (vm) } { (vm_name(&volume.volume)) } }
            }
            _ => html! { (vm_name(&volume.volume)) },
        };
        let usage = if volume.in_use { measured.get(&volume.volume) } else { None };
        let used = widget::optional(usage.map(|usage| meter("Used", usage)));
        let (place, image) = match volume.rbd_image.as_str() {
            "" => (node_link(&volume.node), volume.image.as_str()),
            image => (maud::html! { "Ceph" }, image),
        };
        let size = Backing::decode(&volume.image)
            .size_mib(volume.size_mib)
            .or(volume.measured_mib)
            .map_or_else(|| "unknown".to_owned(), mebibytes);
        cells![name, status(volume), place, size, used, image]
    });
    widget::table(["Volume", "Status", "Node", "Size", "Used", "Image"], rows)
}

/// The current figures of these hosts' VMs. A page is shown without them if they cannot be read.
pub(super) async fn measure(visit: &Visit, nodes: BTreeSet<String>) -> UsageResponse {
    if nodes.is_empty() {
        return UsageResponse::default();
    }
    let request = UsageRequest { nodes: nodes.into_iter().collect(), ..UsageRequest::default() };
    within(PART_TIMEOUT, visit.api().monitoring().usage(request))
        .await
        .map_or_default(tonic::Response::into_inner)
}

/// A bar with the used share of a volume's file system.
pub(super) fn meter(name: &str, usage: &VolumeUsage) -> Markup {
    let capacity = usage.used_bytes.saturating_add(usage.available_bytes);
    widget::meter(name, Some(Allocation { allocated: usage.used_bytes, capacity }), size)
}

fn status(volume: &Volume) -> Badge {
    let state = volume.state();
    match state {
        VolumeState::Deleting => badge(BUSY, state.label()),
        VolumeState::GivenUp => badge(WARNING, state.label()),
        _ if volume.host_lost => badge(BAD, "host lost"),
        VolumeState::Promised => badge(BUSY, state.label()),
        _ if volume.in_use => badge(GOOD, volume_use(volume)),
        _ => badge(if volume.wanted { IDLE } else { WARNING }, volume_use(volume)),
    }
}
