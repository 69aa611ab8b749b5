//! Prefetching a new generation on the host of the previous one.

use super::*;

/// Generation 1 runs at epoch 1, with this prefetch state for its successor.
fn memory(generation: u64, outcome: Option<Prepared>) -> VmMemory {
    let (epoch, generation) = (Epoch(1), GenerationNumber(generation));
    VmMemory { preparation: Some(Preparation { epoch, generation, outcome }), ..started(1, 1) }
}

fn failed_at(at: u64) -> Prepared {
    Prepared::Failed { reason: "n2 is away".to_owned(), at: BootMillis(at) }
}

fn said(memory: VmMemory, last_error: Option<&str>) -> VmMemory {
    let last_error = last_error.map(str::to_owned);
    acknowledged(memory, 1, VmReport::Preparing { generation: GenerationNumber(2), last_error })
}

#[test]
fn old_generation_stops_only_after_prefetch() {
    let next = |memory, expected| check(Some(run(1, 2)), Some(active(1, 1)), memory, expected);
    next(started(1, 1), "root 2 at 1 beside what runs");
    next(memory(2, None), "wait");
    next(memory(2, Some(Prepared::Lacking)), "report at 1: preparing 2");
    next(said(memory(2, Some(Prepared::Lacking)), None), "fetch 2 at 1 beside what runs");
    next(memory(2, Some(Prepared::Ready)), "stop what is replaced");
}

#[test]
fn failed_prefetch_is_reported_and_retried() {
    let next = |now, memory, expected| check_at(now, Some(run(1, 2)), Some(active(1, 1)), memory, expected);
    next(500, memory(2, Some(failed_at(500))), "report at 1: preparing 2, failed: n2 is away");
    next(500, said(memory(2, Some(failed_at(500))), Some("n2 is away")), "wait until 30500");
    next(30_500, said(memory(2, Some(failed_at(500))), Some("n2 is away")), "fetch 2 at 1 beside what runs");
}

#[test]
fn prefetch_of_other_generation_is_ignored() {
    for outcome in [Prepared::Ready, Prepared::Lacking] {
        let other = memory(3, Some(outcome));
        check(Some(run(1, 2)), Some(active(1, 1)), other, "root 2 at 1 beside what runs");
    }
    check(Some(run(1, 2)), Some(active(1, 1)), memory(3, None), "prepare no more");
}

#[test]
fn obsolete_prefetch_is_cancelled() {
    check(
        Some(stop(1)),
        Some(active(1, 1)),
        memory(2, None),
        "prepare no more, make sure that 0 at 1 has ended: stopped on request",
    );
    check(None, Some(active(1, 1)), memory(2, None), "prepare no more, stop the orphan");
    check(
        Some(run(1, 2)),
        Some(unit(1, 1, gone())),
        memory(2, None),
        "prepare no more, stop what is replaced",
    );
    check(Some(run(1, 2)), None, memory(2, None), "prepare no more, report at 1: starting 2");
    check(Some(run(1, 2)), Some(active(1, 1)), memory(2, None), "wait");
}

#[test]
fn gc_root_is_kept_during_prefetch() {
    let rooted = [(vm("web"), GenerationNumber(2))].into();
    let (granted, units) = (AssignmentSet::default(), BTreeMap::new());
    let memories = |outcome| BTreeMap::from([(vm("web"), memory(2, outcome))]);
    assert!(stale_generations(&rooted, &granted, &units, &memories(None)).is_empty());
    let ready = memories(Some(Prepared::Ready));
    assert_eq!(stale_generations(&rooted, &granted, &units, &ready), [(vm("web"), GenerationNumber(2))]);
}
