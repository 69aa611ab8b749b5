//! The disks of nodes and the volumes of guests that are filling up.

use super::{ClusterView, Kind, Measurements, Problem, Problems, Space, Subject};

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

fn fullest<'a>(all: impl Iterator<Item = &'a Space>) -> Option<(Fill, &'a Space)> {
    all.map(|space| (fill(space.available_bytes, space.size_bytes), space)).max_by_key(|(fill, _)| *fill)
}

pub(super) fn find(view: &ClusterView<'_>, measured: &Measurements, found: &mut Problems) {
    for (id, node) in &view.state.nodes {
        let name = &node.name;
        let short = |bytes: u64, place: &str| {
            let summary = format!("has only {} MiB free {place}", bytes >> 20);
            Problem::new(
                Kind::Disk,
                Subject::Node(name.to_string()),
                summary,
                &format!("gc --node {name} --only-blixard"),
            )
        };
        let of_log = view.disk_problem(*id).zip(view.observed.free_bytes.get(id));
        match (of_log, fullest(measured.get(id).into_iter().flat_map(|own| &own.disks))) {
            (Some((severity, bytes)), _) => {
                found.add(short(*bytes, "on the disk of its Raft log").with(severity));
            }
            (_, Some((Fill::Full, disk))) => {
                found.add(short(disk.available_bytes, &format!("in {}", disk.name)));
            }
            (_, Some((Fill::Fine, _))) => {}
            _ => found.undecided(Kind::Disk, name),
        }
    }
    let has_volumes = |vm| view.state.target_spec(vm).is_some_and(|spec| !spec.volumes.is_empty());
    for (id, vm) in view.state.vms.iter().filter(|(_, vm)| has_volumes(vm)) {
        // Only a VM's own host speaks for it.
        let volumes =
            vm.run.host().and_then(|host| measured.get(&host)).into_iter().flat_map(|own| &own.volumes);
        let prefix = format!("{id}:");
        match fullest(volumes.filter(|volume| volume.name.starts_with(&prefix))) {
            Some((Fill::Fine, _)) => {}
            Some((Fill::Full, volume)) => {
                let summary = format!(
                    "has only {} MiB free on volume {}",
                    volume.available_bytes >> 20,
                    volume.name.trim_start_matches(&prefix)
                );
                found.add(Problem::new(Kind::Volume, Subject::Vm(id.clone()), summary, "volume list"));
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
