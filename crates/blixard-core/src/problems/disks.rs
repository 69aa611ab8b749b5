//! The disks of nodes and the volumes of guests that are filling up, and the volumes that overlap.

use std::cmp::Reverse;
use std::fmt;

use blixard_model::codec::HasBacking as _;
use blixard_model::{NodeId, VmId, VolumeName};

use super::{ClusterView, Kind, LASTING_MS, Measurements, Problem, Problems, Space};
use crate::model::{Vm, Volume};
use crate::ports::places::PlaceUsage;

/// A disk with this much free space, or this many free inodes, is not reported, however large it is.
const AMPLE_BYTES: u64 = 20 << 30;
const AMPLE_INODES: u64 = 100_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fill {
    Fine,
    /// A reported disk stays so, in order that one near the limit does not cause a message at each measurement.
    Near,
    Full,
}

fn fill(available: u64, size: u64, ample: u64) -> Fill {
    let limit = (size / 10).min(ample);
    match available {
        free if free < limit => Fill::Full,
        free if free < limit + limit / 2 => Fill::Near,
        _ => Fill::Fine,
    }
}

/// The free amount of a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Free {
    Bytes(u64),
    Inodes(u64),
}

impl fmt::Display for Free {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bytes(bytes) => write!(out, "{} MiB", bytes >> 20),
            Self::Inodes(inodes) => write!(out, "{inodes} inodes"),
        }
    }
}

/// How full a file system is, and what it has left of the scarcer resource.
fn shortage(space: &Space) -> (Fill, Free) {
    let of_bytes = fill(space.available_bytes, space.size_bytes, AMPLE_BYTES);
    match space.inodes.map(|inodes| (fill(inodes.available, inodes.total, AMPLE_INODES), inodes.available)) {
        Some((of_inodes, available)) if of_inodes > of_bytes => (of_inodes, Free::Inodes(available)),
        _ => (of_bytes, Free::Bytes(space.available_bytes)),
    }
}

fn fullest<'a>(all: impl Iterator<Item = &'a Space>) -> Option<((Fill, Free), &'a Space)> {
    // Directories of one file system are equally full, and the first is the most general.
    all.map(|space| (shortage(space), space)).min_by_key(|((fill, _), _)| Reverse(*fill))
}

pub(super) fn find(view: &ClusterView<'_>, measured: &Measurements, found: &mut Problems) {
    for (id, node) in &view.state.nodes {
        let name = &node.name;
        let short = |left: Free, place: &str| {
            let shares = largest_shares(view, *id, left)
                .map_or_default(|shares| format!("; its largest shares are {shares}"));
            let summary = format!("has only {left} free {place}{shares}");
            Problem::of_node(Kind::Disk, name, summary, &format!("gc --node {name} --only-blixard"))
        };
        let of_log = view.disk_problem(*id).zip(view.observed.free_bytes.get(id));
        match (of_log, fullest(measured.get(id).into_iter().flat_map(|measurement| &measurement.disks))) {
            (Some((severity, bytes)), _) => {
                found.add(short(Free::Bytes(*bytes), "on the disk of its Raft log").with(severity));
            }
            (_, Some(((Fill::Full, left), disk))) => found.add(short(left, &format!("in {}", disk.name))),
            (_, Some(((Fill::Fine, _), _))) => {}
            _ => found.undecided(Kind::Disk, name),
        }
    }
    let has_volumes = |vm| view.state.target_spec(vm).is_some_and(blixard_model::Definition::has_volumes);
    for (id, vm) in view.state.vms.iter().filter(|(_, vm)| has_volumes(vm)) {
        volumes(view, measured, (id, vm), found);
    }
}

/// The shares in a host's state directory, because only they can take any amount of its space and inodes.
fn largest_shares(view: &ClusterView<'_>, node: NodeId, scarce: Free) -> Option<String> {
    const LISTED: usize = 3;
    let unit = if matches!(scarce, Free::Inodes(_)) { "files" } else { "MiB" };
    let size_of = |share: &Volume| match scarce {
        Free::Bytes(_) => share.measured_mib,
        Free::Inodes(_) => share.measured_files,
    };
    let mut shares = Vec::new();
    for (vm, volumes) in &view.state.volumes {
        let here = volumes
            .iter()
            .filter(|(_, volume)| volume.node == node && volume.backing().is_managed_directory());
        shares.extend(here.filter_map(|(name, volume)| Some((Reverse(size_of(volume)?), vm, name))));
    }
    shares.sort();
    let listed: Vec<_> = shares
        .iter()
        .take(LISTED)
        .map(|(Reverse(size), vm, name)| format!("{vm}:{name} ({size} {unit})"))
        .collect();
    (!listed.is_empty()).then(|| listed.join(", "))
}

/// Only the host of a VM, or of its volume, speaks for it.
fn volumes(view: &ClusterView<'_>, measured: &Measurements, (id, vm): (&VmId, &Vm), found: &mut Problems) {
    let place_of = |(name, record): (&VolumeName, &Volume)| {
        let places = &measured.get(&record.node)?.places;
        places.iter().find(|place| place.volume.vm == *id && place.volume.name == *name)
    };
    let places: Vec<&PlaceUsage> = view.state.volumes_of(id).filter_map(place_of).collect();
    for place in &places {
        let Some(other) = &place.overlaps else { continue };
        let summary = format!(
            "cannot be restored, because {} overlaps {other} through a bind mount; give each a directory of its own",
            place.path
        );
        found.add(Problem::of_vm(Kind::Data, id, summary, "volume list").held(LASTING_MS));
    }
    if let Some(summary) = share_beyond_quota(view, id) {
        return found.add(Problem::of_vm(Kind::Volume, id, summary, "tenant list"));
    }
    let prefix = format!("{id}:");
    let on_host = |place: &&PlaceUsage| {
        let space = place.space?;
        let name = format!("{prefix}{}, on the file system of {}", place.volume.name, place.path);
        Some(Space {
            name,
            available_bytes: space.available_bytes,
            size_bytes: space.size_bytes,
            inodes: space.inodes,
        })
    };
    let on_host: Vec<Space> = places.iter().filter_map(on_host).collect();
    let in_guest =
        vm.run.host().and_then(|host| measured.get(&host)).into_iter().flat_map(|usage| &usage.volumes);
    match fullest(on_host.iter().chain(in_guest.filter(|volume| volume.name.starts_with(&prefix)))) {
        Some(((Fill::Fine, _), _)) => {}
        Some(((Fill::Full, left), volume)) => {
            let summary =
                format!("has only {left} free on volume {}", volume.name.trim_start_matches(&prefix));
            found.add(Problem::of_vm(Kind::Volume, id, summary, "volume list"));
        }
        _ => found.undecided(Kind::Volume, id),
    }
}

/// Only a share can grow beyond its tenant's quota.
fn share_beyond_quota(view: &ClusterView<'_>, id: &VmId) -> Option<String> {
    let measured = view.state.volumes_of(id).filter_map(|(name, volume)| Some((volume.measured_mib?, name)));
    let (size_mib, name) = measured.max()?;
    let quota_mib = view.state.disk_quota_mib(id.tenant())?;
    (view.state.disk_use_mib(id.tenant()) > quota_mib).then(|| {
        format!(
            "has {size_mib} MiB in its share {name}, and its tenant exceeds the disk quota of {quota_mib} MiB; it is stopped \
             whenever the share grows, so raise `diskMib`, or start it and delete files"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_is_full_below_a_tenth_unless_that_is_ample() {
        let fills = [(9, 100), (14, 100), (15, 100), (30, 10_000), (19, 10_000), (0, 0)];
        let expected = [Fill::Full, Fill::Near, Fill::Fine, Fill::Fine, Fill::Full, Fill::Fine];
        assert_eq!(fills.map(|(free, size): (u64, u64)| fill(free << 30, size << 30, AMPLE_BYTES)), expected);
    }

    #[test]
    fn lack_of_inodes_counts_like_a_lack_of_space() {
        let left = |available, total| {
            let inodes = crate::ports::meter::Inodes::of(available, total);
            shortage(&Space { available_bytes: 50 << 20, size_bytes: 100 << 20, inodes, ..Space::default() })
        };
        assert_eq!(left(3, 600), (Fill::Full, Free::Inodes(3)));
        assert_eq!([left(0, 0).0, left(200_000, 90_000_000).0], [Fill::Fine; 2]);
    }
}
