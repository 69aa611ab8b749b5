//! Prefetching a new generation on the host of the previous one.

use super::*;

/// Generation 1 runs at epoch 1, with this prefetch state for its successor.
fn memory(generation: u64, outcome: Option<PrefetchOutcome>) -> VmMemory {
    VmMemory { running: started(1, 1).running, ..prepared(1, generation, outcome) }
}

fn failed_at(at: u64) -> PrefetchOutcome {
    PrefetchOutcome::Failed { reason: "n2 is away".to_owned(), at: BootMillis(at) }
}

fn reported(memory: VmMemory, last_error: Option<&str>) -> VmMemory {
    let last_error = last_error.map(str::to_owned);
    acknowledged(memory, 1, VmReport::Preparing { generation: GenerationNumber(2), last_error })
}

#[test]
fn old_generation_stops_only_after_prefetch() {
    let next = |memory, expected| check(Some(run(1, 2)), Some(active(1, 1)), memory, expected);
    next(started(1, 1), "root 2 at 1 beside what runs");
    next(memory(2, None), "wait");
    next(memory(2, Some(PrefetchOutcome::Lacking)), "report at 1: preparing 2");
    next(reported(memory(2, Some(PrefetchOutcome::Lacking)), None), "fetch 2 at 1 beside what runs");
    next(memory(2, Some(PrefetchOutcome::Ready)), "stop what is replaced");
}

#[test]
fn failed_prefetch_is_reported_and_retried() {
    let next = |now, memory, expected| check_at(now, Some(run(1, 2)), Some(active(1, 1)), memory, expected);
    next(500, memory(2, Some(failed_at(500))), "report at 1: preparing 2, failed: n2 is away");
    next(500, reported(memory(2, Some(failed_at(500))), Some("n2 is away")), "wait until 30500");
    next(
        30_500,
        reported(memory(2, Some(failed_at(500))), Some("n2 is away")),
        "fetch 2 at 1 beside what runs",
    );
}

#[test]
fn prefetch_of_other_generation_is_ignored() {
    for outcome in [PrefetchOutcome::Ready, PrefetchOutcome::Lacking] {
        let other = memory(3, Some(outcome));
        check(Some(run(1, 2)), Some(active(1, 1)), other, "root 2 at 1 beside what runs");
    }
    check(Some(run(1, 2)), Some(active(1, 1)), memory(3, None), "prepare no more");
}

#[test]
fn obsolete_prefetch_is_cancelled() {
    let next = |assignment, unit, expected: &str| check(assignment, unit, memory(2, None), expected);
    next(Some(stop(1)), Some(active(1, 1)), &format!("prepare no more, {STOP_REQUESTED}"));
    next(None, Some(active(1, 1)), "prepare no more, stop the orphan");
    next(Some(run(1, 2)), Some(unit(1, 1, gone())), "prepare no more, stop what is replaced");
    next(Some(run(1, 2)), None, "prepare no more, report at 1: starting 2");
    next(Some(run(1, 2)), Some(active(1, 1)), "wait");
}

#[test]
fn gc_root_is_kept_during_prefetch() {
    let granted = AssignmentSet::default();
    let unneeded = |outcome| files(&[2], false).unneeded(&vm("web"), &granted, None, &memory(2, outcome));
    assert!(unneeded(None).is_empty());
    assert_eq!(unneeded(Some(PrefetchOutcome::Ready)), files(&[2], false));
}

#[test]
fn generation_that_awaits_a_snapshot_is_fetched_but_never_started() {
    let held = run_with(1, 2, |run| run.orders.awaits_snapshot = true);
    check(Some(held.clone()), Some(active(1, 1)), started(1, 1), "root 2 at 1 beside what runs");
    check(Some(held.clone()), Some(active(1, 1)), memory(2, Some(PrefetchOutcome::Ready)), STOP_REQUESTED);
    check(Some(held), None, started(1, 1), STOP_REQUESTED);
}
