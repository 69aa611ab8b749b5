//! A VM whose closure is not in the store yet.

use std::assert_matches;

use super::*;

fn fetching(epoch: u64, generation: u64) -> Work {
    Work::Fetching { epoch: Epoch(epoch), generation: GenerationNumber(generation) }
}

fn lacking(epoch: u64, generation: u64) -> VmMemory {
    VmMemory { lacking: Some((Epoch(epoch), GenerationNumber(generation))), ..VmMemory::default() }
}

fn next(granted: &AssignmentSet, memory: VmMemory) -> Option<Action> {
    let memory = BTreeMap::from([(vm("web"), memory)]);
    plan(granted, &BTreeMap::new(), &memory, BootMillis(0)).actions.remove(&vm("web"))
}

fn granted(epoch: u64, intent: Intent) -> AssignmentSet {
    let assignment = Assignment { epoch: Epoch(epoch), intent };
    AssignmentSet { assignments: [(vm("web"), assignment)].into(), ..AssignmentSet::default() }
}

fn wanted(epoch: u64, generation: u64) -> AssignmentSet {
    let (generation, sources) = (GenerationNumber(generation), vec![]);
    let run = RunIntent {
        continues: None,
        expectations: None,
        generation,
        closure: closure("a"),
        spec: spec(100),
        orders: blixard_model::StartOrders::default(),
        sources,
        volumes: [].into(),
        network: crate::fencing::assignment::Attachment::None,
    };
    granted(epoch, Intent::Run(Box::new(run)))
}

#[test]
fn fetch_is_reported_before_it_starts() {
    let report = VmReport::Fetching { generation: GenerationNumber(2) };
    let said = next(&wanted(1, 2), lacking(1, 2));
    assert_eq!(said, Some(Action::Report { epoch: Epoch(1), report: report.clone() }));
    let heard = VmMemory { acknowledged: Some((Epoch(1), report)), ..lacking(1, 2) };
    assert_matches!(next(&wanted(1, 2), heard), Some(Action::Fetch { epoch: Epoch(1), .. }));
}

#[test]
fn missing_closure_of_other_run_is_ignored() {
    for memory in [lacking(1, 1), lacking(2, 2)] {
        let starting = VmReport::Starting { generation: GenerationNumber(2) };
        let said = next(&wanted(1, 2), memory);
        assert_eq!(said, Some(Action::Report { epoch: Epoch(1), report: starting }));
    }
}

#[test]
fn fetch_is_cancelled_when_no_longer_wanted() {
    let busy = |work| VmMemory { work, ..VmMemory::default() };
    assert_eq!(next(&wanted(1, 2), busy(fetching(1, 2))), None);
    for other in [wanted(1, 3), wanted(2, 2), granted(1, Intent::Stop)] {
        assert_eq!(next(&other, busy(fetching(1, 2))), Some(Action::CancelFetch));
    }
    let unneeded =
        files(&[2], false).unneeded(&vm("web"), &AssignmentSet::default(), None, &busy(fetching(1, 2)));
    assert!(unneeded.is_empty());
}
