//! The list of volumes.

use blixard_proto::v1::{ListVolumesRequest, Volume, VolumeState};
use blixard_view::{Label as _, mebibytes, volume_use};
use maud::html;

use super::{Context, Page, PageResult};
use crate::view::status::{BAD, BUSY, Badge, GOOD, IDLE, WARNING, badge};
use crate::view::widget::{self, cells, node_link, vm_name};

pub(super) async fn list(visit: Context) -> PageResult {
    let request = ListVolumesRequest { stale: true, ..Default::default() };
    let all = visit.api().volumes().list(request).await?.into_inner().volumes;
    let (shown, total) = visit
        .listing
        .select(&all, |volume| format!("{} {} {}", volume.volume, volume.node, status(volume).text));
    let rows = shown.iter().map(|volume| {
        let name = html! {
            @if let Some((vm, _)) = volume.volume.split_once(':').filter(|_| volume.wanted) {
                a.name href={ "vms/" (vm) } { (vm_name(&volume.volume)) }
            } @else {
                (vm_name(&volume.volume))
            }
        };
        cells![name, status(volume), node_link(&volume.node), mebibytes(volume.size_mib), volume.image]
    });
    let table = widget::table(["Volume", "Status", "Node", "Size", "Image"], rows);
    let empty = widget::empty("No volumes", "Give a VM a disk with `blixard.vm.volumes` in your flake.");
    let content = html! {
        (widget::heading("Volumes", "blixard volume list"))
        (visit.listing.search_box("Search by name, node or status"))
        (visit.listing.results(total, &table, &empty))
    };
    Ok(Page::new("Volumes", content))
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
