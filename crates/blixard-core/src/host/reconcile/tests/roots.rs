//! Which GC roots and directories a host may remove.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::{Epoch, GenerationNumber};

use super::{active, files, run};
use crate::fencing::assignment::AssignmentSet;
use crate::fixture::vm;
use crate::host::reconcile::{Action, StopCause, VmFiles, VmMemory, Work, plan};
use crate::model::VmReport;
use crate::ports::units::ObservedUnit;
use crate::time::BootMillis;

/// Which of `files` are unneeded, for a VM that is busy, gone, retained without a placement, placed, or running.
fn unneeded(files: &VmFiles) -> [VmFiles; 5] {
    let granted = AssignmentSet {
        assignments: BTreeMap::from([(vm("placed"), run(1, 2))]),
        retained: BTreeMap::from([(vm("kept"), BTreeSet::from([GenerationNumber(2)]))]),
        ..AssignmentSet::default()
    };
    ["busy", "gone", "kept", "placed", "runs"].map(|name| {
        let work = if name == "busy" { Work::Busy } else { Work::Idle };
        let unit = (name == "runs").then(|| active(1, 1));
        files.unneeded(&vm(name), &granted, unit.as_ref(), &VmMemory { work, ..VmMemory::default() })
    })
}

#[test]
fn only_unused_gc_roots_are_stale() {
    let stale: [&[u64]; 5] = [&[], &[1, 2], &[1], &[1, 2], &[2]];
    assert_eq!(unneeded(&files(&[1, 2], false)), stale.map(|generations| files(generations, false)));
}

#[test]
fn directory_is_orphaned_once_vm_has_left() {
    assert_eq!(unneeded(&files(&[], true)).map(|files| files.state_dir), [false, true, false, false, false]);
}

#[test]
fn files_are_discarded_after_stop_and_reported() {
    let granted =
        AssignmentSet { discarded: BTreeMap::from([(vm("web"), Epoch(3))]), ..AssignmentSet::default() };
    let next = |units: &[ObservedUnit], memory: VmMemory| {
        let units = units.iter().map(|unit| (unit.vm.clone(), unit.clone())).collect();
        let plan = plan(&granted, &units, &BTreeMap::from([(vm("web"), memory)]), BootMillis(0));
        plan.actions.into_values().next()
    };
    let gone = |discarded: u64| VmMemory { discarded: Some(Epoch(discarded)), ..VmMemory::default() };
    let discard = Some(Action::Discard { epoch: Epoch(3) });
    let report = Some(Action::Report { epoch: Epoch(3), report: VmReport::FilesGone });
    assert_eq!(next(&[active(3, 1)], VmMemory::default()), Some(Action::Stop(StopCause::Orphan)));
    assert_eq!(next(&[], VmMemory { work: Work::Busy, ..VmMemory::default() }), None);
    assert_eq!(next(&[], VmMemory::default()), discard);
    // Files that were deleted after an earlier epoch have been created again since.
    assert_eq!(next(&[], gone(2)), discard);
    assert_eq!(next(&[], gone(3)), report);
    let heard = VmMemory { acknowledged: Some((Epoch(3), VmReport::FilesGone)), ..gone(3) };
    assert_eq!(next(&[], heard), None);
}
