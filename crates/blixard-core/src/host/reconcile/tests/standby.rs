//! Standby copies for VMs that run elsewhere.

use super::*;
use crate::fencing::assignment::{StandbyCopy, WantedClosure};
use crate::fixture::copied;

fn lacks(epoch: u64, generation: Option<u64>) -> StandbyCopy {
    let wanted = |generation| {
        Box::new(WantedClosure {
            generation: GenerationNumber(generation),
            closure: closure("a"),
            sources: vec![],
        })
    };
    StandbyCopy { epoch: Epoch(epoch), retained: [GenerationNumber(1)].into(), lacks: generation.map(wanted) }
}

/// The plan for these standby copies and assignments.
fn next(
    copies: &[(&str, StandbyCopy)],
    assignments: &[(&str, Assignment)],
    memory: &[(&str, VmMemory)],
    now: u64,
) -> String {
    let copies = copies.iter().map(|(name, copy)| (vm(name), copy.clone())).collect();
    let assignments = assignments.iter().map(|(name, assignment)| (vm(name), assignment.clone())).collect();
    let granted = AssignmentSet { assignments, copies, ..AssignmentSet::default() };
    let memory = memory.iter().map(|(name, memory)| (vm(name), memory.clone())).collect();
    shown(&plan(&granted, &BTreeMap::new(), &memory, BootMillis(now)))
}

#[test]
fn standby_copy_is_fetched_reported_and_kept() {
    let web = |memory, now| next(&[("web", lacks(3, Some(1)))], &[], &[("web", memory)], now);
    assert_eq!(web(nothing(), 0), "fetch 1 at 3 beside what runs");
    assert_eq!(web(prepared(3, 1, None), 0), "wait");
    let ready = prepared(3, 1, Some(PrefetchOutcome::Ready));
    assert_eq!(web(ready.clone(), 0), "report at 3: copied 1");
    assert_eq!(web(acknowledged(ready, 3, copied(1, None)), 0), "wait");
    assert_eq!(next(&[("web", lacks(3, None))], &[], &[], 0), "wait", "the servers know that it is there");
}

#[test]
fn failed_standby_copy_is_reported_and_retried() {
    let failed =
        || prepared(3, 1, Some(PrefetchOutcome::Failed { reason: "away".to_owned(), at: BootMillis(500) }));
    let reported = || acknowledged(failed(), 3, copied(1, Some("away")));
    let web = |memory, now| next(&[("web", lacks(3, Some(1)))], &[], &[("web", memory)], now);
    assert_eq!(web(failed(), 500), "report at 3: no copy of 1: away");
    assert_eq!(web(reported(), 500), "wait until 30500");
    assert_eq!(web(reported(), 30_500), "fetch 1 at 3 beside what runs");
}

#[test]
fn two_copies_fetch_concurrently_after_own_vms() {
    let copies = ["a", "b", "c"].map(|name| (name, lacks(1, Some(1))));
    let fetch = "fetch 1 at 1 beside what runs";
    assert_eq!(next(&copies, &[], &[], 0), format!("{fetch}, {fetch}"));
    assert_eq!(next(&copies, &[], &[("a", prepared(1, 1, None))], 0), fetch);
    let fetching = Work::Fetching { epoch: Epoch(1), generation: GenerationNumber(1) };
    let memory = VmMemory { work: fetching, ..nothing() };
    assert_eq!(next(&copies, &[("web", run(1, 1))], &[("web", memory)], 0), "wait");
}

#[test]
fn own_fetch_cancels_standby_prefetches() {
    let copies = ["a", "b"].map(|name| (name, lacks(1, Some(1))));
    let beside = |memory| [("a", prepared(1, 1, None)), ("b", prepared(1, 1, None)), ("web", memory)];
    let lacking = VmMemory { lacking: Some((Epoch(1), GenerationNumber(1))), ..nothing() };
    let reported = VmReport::Fetching { generation: GenerationNumber(1) };
    let web = [("web", run(1, 1))];
    let next = |memory| next(&copies, &web, &beside(memory), 0);
    assert_eq!(next(acknowledged(lacking, 1, reported)), "prepare no more, prepare no more, fetch 1 at 1");
    assert_eq!(next(nothing()), "report at 1: starting 1", "the closure may already be here");
}

#[test]
fn retry_of_own_prefetch_keeps_standby_running() {
    let granted = AssignmentSet {
        assignments: [(vm("web"), run(1, 2))].into(),
        copies: [(vm("a"), lacks(1, Some(1)))].into(),
        ..AssignmentSet::default()
    };
    let units = BTreeMap::from([(vm("web"), active(1, 1))]);
    let next = |outcome, last_error: Option<&str>| {
        let generation = GenerationNumber(2);
        let last_error = last_error.map(str::to_owned);
        let reported = VmReport::Preparing { generation, last_error };
        let web_memory = acknowledged(prepared(1, 2, Some(outcome)), 1, reported);
        let memory = BTreeMap::from([(vm("a"), prepared(1, 1, None)), (vm("web"), web_memory)]);
        shown(&plan(&granted, &units, &memory, BootMillis(30_000)))
    };
    let failed = PrefetchOutcome::Failed { reason: "away".to_owned(), at: BootMillis(0) };
    let fetch = "fetch 2 at 1 beside what runs";
    assert_eq!(next(failed, Some("away")), fetch);
    assert_eq!(
        next(PrefetchOutcome::Lacking, None),
        format!("prepare no more, {fetch}"),
        "a first attempt takes priority"
    );
}

#[test]
fn unwanted_standby_prefetch_is_cancelled() {
    let under_way = [("web", prepared(3, 1, None))];
    assert_eq!(next(&[], &[], &under_way, 0), "prepare no more");
    assert_eq!(next(&[("web", lacks(3, Some(2)))], &[], &under_way, 0), "prepare no more");
    assert_eq!(next(&[("web", lacks(4, Some(1)))], &[], &under_way, 0), "prepare no more");
    assert_eq!(
        next(&[], &[("web", run(4, 1))], &under_way, 0),
        "prepare no more, report at 4: starting 1",
        "the VM was placed here"
    );
}

#[test]
fn standby_keeps_gc_roots_but_no_directory() {
    let granted = AssignmentSet { copies: [(vm("web"), lacks(1, None))].into(), ..AssignmentSet::default() };
    let unneeded = files(&[1, 2], true).unneeded(&vm("web"), &granted, None, &nothing());
    assert_eq!(unneeded, files(&[2], true));
}
