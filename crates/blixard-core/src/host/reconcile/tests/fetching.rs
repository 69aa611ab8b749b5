//! A VM whose closure is not in the store yet.

use std::assert_matches;

use super::*;

fn fetching(epoch: u64, generation: u64) -> Work {
    Work::Fetching { epoch: Epoch(epoch), generation: GenerationNumber(generation) }
}

fn lacking(epoch: u64, generation: u64) -> VmMemory {
    VmMemory { lacking: Some((Epoch(epoch), GenerationNumber(generation))), ..VmMemory::default() }
}

fn next(assignment: Assignment, memory: VmMemory) -> Option<Action> {
    let granted = AssignmentSet { assignments: [(vm("web"), assignment)].into(), ..AssignmentSet::default() };
    let memory = BTreeMap::from([(vm("web"), memory)]);
    plan(&granted, &BTreeMap::new(), &memory, BootMillis(0)).actions.remove(&vm("web"))
}

#[test]
fn fetch_is_reported_before_it_starts() {
    let report = VmReport::Fetching { generation: GenerationNumber(2) };
    let action = next(run(1, 2), lacking(1, 2));
    assert_eq!(action, Some(Action::Report { epoch: Epoch(1), report: report.clone() }));
    let reported = acknowledged(lacking(1, 2), 1, report);
    assert_matches!(next(run(1, 2), reported), Some(Action::Fetch { epoch: Epoch(1), .. }));
}

#[test]
fn missing_closure_of_other_run_is_ignored() {
    for memory in [lacking(1, 1), lacking(2, 2)] {
        assert_eq!(next(run(1, 2), memory), Some(Action::Report { epoch: Epoch(1), report: starting(2) }));
    }
}

#[test]
fn fetch_is_cancelled_when_no_longer_wanted() {
    let busy = |work| VmMemory { work, ..VmMemory::default() };
    assert_eq!(next(run(1, 2), busy(fetching(1, 2))), None);
    for other in [run(1, 3), run(2, 2), stop(1)] {
        assert_eq!(next(other, busy(fetching(1, 2))), Some(Action::CancelFetch));
    }
    let unneeded =
        files(&[2], false).unneeded(&vm("web"), &AssignmentSet::default(), None, &busy(fetching(1, 2)));
    assert!(unneeded.is_empty());
}
