//! Deletion of volumes, whether or not their VM still exists.

use std::collections::BTreeMap;

use blixard_model::Epoch;

use super::{acknowledged, active, nothing, run, shown};
use crate::fencing::assignment::AssignmentSet;
use crate::fixture::vm;
use crate::host::reconcile::{VmMemory, plan};
use crate::model::VmReport;
use crate::ports::units::ObservedUnit;
use crate::time::BootMillis;

fn going() -> AssignmentSet {
    let volumes = [("data".parse().unwrap(), Epoch(1)), ("more".parse().unwrap(), Epoch(2))];
    AssignmentSet { deleted_volumes: [(vm("db"), volumes.into())].into(), ..AssignmentSet::default() }
}

#[track_caller]
fn check(granted: &AssignmentSet, unit: Option<ObservedUnit>, memory: VmMemory, expected: &str) {
    let units = unit.map(|unit| (vm("db"), ObservedUnit { vm: vm("db"), ..unit })).into_iter().collect();
    let plan = plan(granted, &units, &BTreeMap::from([(vm("db"), memory)]), BootMillis(1_000_000));
    assert_eq!(shown(&plan), expected);
}

#[test]
fn volumes_are_deleted_and_reported_in_turn() {
    let gone = |names: &[(&str, u64)], memory: VmMemory| {
        let deleted = names.iter().map(|&(name, instance)| (name.parse().unwrap(), Epoch(instance)));
        VmMemory { deleted: deleted.collect(), ..memory }
    };
    let gone_report = |name: &str| VmReport::VolumeGone { volume: name.parse().unwrap() };
    check(&going(), None, nothing(), "delete data of 1");
    check(&going(), None, gone(&[("data", 1)], nothing()), "report at 1: data gone");
    let reported = acknowledged(gone(&[("data", 1)], nothing()), 1, gone_report("data"));
    check(&going(), None, reported, "delete more of 2");
    // Another instance of the volume does not count.
    check(&going(), None, gone(&[("data", 7)], nothing()), "delete data of 1");
}

#[test]
fn unassigned_unit_stops_before_volume_deletion() {
    check(&going(), Some(active(1, 1)), nothing(), "stop the orphan");
    let mut placed = going();
    placed.assignments.insert(vm("db"), run(1, 1));
    check(&placed, None, nothing(), "report at 1: starting 1");
}
