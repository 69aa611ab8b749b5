//! The disks of nodes and the volumes of guests that are filling up.

use blixard_core::model::notification::TopicKind as Kind;

use super::{Found, Measurements, problem};
use crate::service::monitoring::view::ClusterView;

/// A disk with this much free space is not reported, however large it is.
const AMPLE_BYTES: u64 = 20 << 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fill {
    Fine,
    /// A reported disk stays so, in order that one near the limit does not cause a message at each measurement.
    Near,
    Full,
}

fn fill(available: u64, size: u64) -> Fill {
    let limit = (size / 10).min(AMPLE_BYTES);
    match available {
        free if free < limit => Fill::Full,
        free if free < limit + limit / 2 => Fill::Near,
        _ => Fill::Fine,
    }
}

pub(super) fn find(view: &ClusterView<'_>, measured: &Measurements, found: &mut Found) {
    for (id, node) in &view.state.nodes {
        let disks = measured.get(id).into_iter().flat_map(|usage| &usage.disks);
        match disks
            .map(|disk| (fill(disk.available_bytes, disk.size_bytes), disk))
            .max_by_key(|(fill, _)| *fill)
        {
            Some((Fill::Fine, _)) => {}
            Some((Fill::Full, disk)) => {
                let (name, mib) = (&node.name, disk.available_bytes >> 20);
                let summary = format!("node {name} has only {mib} MiB free in {}", disk.directory);
                found.add(Kind::Disk, name, problem(summary, &format!("gc --node {name} --only-blixard")));
            }
            _ => found.undecided(Kind::Disk, &node.name),
        }
    }
    let has_volumes = |vm| view.state.target_spec(vm).is_some_and(|spec| !spec.volumes.is_empty());
    for (id, vm) in view.state.vms.iter().filter(|(_, vm)| has_volumes(vm)) {
        // Only a VM's own host speaks for it.
        let volumes =
            vm.run.host().and_then(|host| measured.get(&host)).into_iter().flat_map(|usage| &usage.volumes);
        let prefix = format!("{id}:");
        let own = volumes.filter(|volume| volume.volume.starts_with(&prefix));
        let own = own
            .map(|one| (fill(one.available_bytes, one.available_bytes.saturating_add(one.used_bytes)), one));
        match own.max_by_key(|(fill, _)| *fill) {
            Some((Fill::Fine, _)) => {}
            Some((Fill::Full, one)) => {
                let summary =
                    format!("volume {} has only {} MiB free", one.volume, one.available_bytes >> 20);
                found.add(Kind::Volume, id, problem(summary, "volume list"));
            }
            _ => found.undecided(Kind::Volume, id),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_is_full_below_a_tenth_unless_that_is_ample() {
        let fills = [(9, 100), (14, 100), (15, 100), (30, 10_000), (19, 10_000), (0, 0)];
        let expected = [Fill::Full, Fill::Near, Fill::Fine, Fill::Fine, Fill::Full, Fill::Fine];
        assert_eq!(fills.map(|(free, size): (u64, u64)| fill(free << 30, size << 30)), expected);
    }
}
