//! Runs: storms that break nothing, flaws that are found, budgets that kill nothing.

use super::Flaw;
use super::cluster::{Model, SECOND, VMS, FaultLevel, node_index};

/// How long things go wrong, and how long everything may take to be as it should afterwards.
const STORM_ENDS: u64 = 100 * SECOND;
const SETTLED_BY: u64 = 320 * SECOND;

/// Seeds of a usual run; `BLIXARD_LEASE_SEEDS` says another number.
const SEEDS: u64 = 34;

fn seeds() -> std::ops::Range<u64> {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse().ok());
    match number("BLIXARD_LEASE_SEED") {
        Some(one) => one..one + 1,
        None => 0..number("BLIXARD_LEASE_SEEDS").unwrap_or(SEEDS),
    }
}

/// The seeds of runs in which little goes wrong.
fn few() -> std::ops::Range<u64> {
    let all = seeds();
    all.start..all.end.min(all.start + 20)
}

fn new(seed: u64, flaw: Option<Flaw>, fault_level: FaultLevel) -> Model {
    let mut model = Model::new(seed, flaw, fault_level);
    model.trace = std::env::var_os("BLIXARD_LEASE_TRACE").is_some();
    model
}

/// What a storm with this seed has come to.
fn storm(seed: u64, flaw: Option<Flaw>) -> (Model, Result<(), String>) {
    let mut model = new(seed, flaw, FaultLevel::Chaos);
    model.run_until(STORM_ENDS);
    model.heal();
    // What was on its way for long still comes.
    model.run_until(STORM_ENDS + 100 * SECOND);
    let mut outcome = Ok(());
    while model.violation.is_none() && model.now < SETTLED_BY {
        outcome = model.unsettled().map_or(Ok(()), Err);
        if outcome.is_ok() {
            break;
        }
        model.run_until(model.now + 5 * SECOND);
    }
    let outcome = model.violation.take().map_or(outcome, Err);
    (model, outcome)
}

#[test]
fn at_most_one_machine_executes_a_vm_and_in_the_end_each_runs_once() {
    let mut seen = std::collections::BTreeMap::new();
    for seed in seeds() {
        let (model, outcome) = storm(seed, None);
        if let Err(problem) = outcome {
            panic!("BLIXARD_LEASE_SEED={seed}: {problem}");
        }
        for (what, count) in model.seen {
            *seen.entry(what).or_insert(0) += count;
        }
    }
    // Storms in which nothing of this happens would prove nothing.
    if seeds().end - seeds().start >= SEEDS {
        for what in
            ["start", "lapse", "lost", "back", "armed", "settled", "quarantine over", "voters changed"]
        {
            assert!(seen.get(what).is_some_and(|&count| count > 3), "{what}: {seen:?}");
        }
    }
    println!("{seen:?}");
}

/// What the oracle finds, in the storm or of what comes late.
fn violation(seed: u64, flaw: Flaw) -> Option<String> {
    let mut model = new(seed, Some(flaw), FaultLevel::Chaos);
    model.run_until(STORM_ENDS);
    model.heal();
    model.run_until(STORM_ENDS + 30 * SECOND);
    model.violation
}

/// Storms in which the flaw breaks the invariant; the one with this seed is known to.
#[track_caller]
fn is_found(flaw: Flaw, known: u64) {
    for seed in std::iter::once(known).chain(0..500) {
        if let Some(violation) = violation(seed, flaw) {
            return println!("{flaw:?} is found by seed {seed}: {violation}");
        }
    }
    panic!("{flaw:?} is not found");
}

#[test]
fn a_relative_deadline_is_found() {
    is_found(Flaw::RelativeFeed, 1119);
}

#[test]
fn a_grant_without_a_quorum_round_is_found() {
    is_found(Flaw::LeaderLease, 125);
}

#[test]
fn a_new_leader_that_does_not_wait_is_found() {
    is_found(Flaw::NoGraceAtElection, 2);
}

#[test]
fn a_grant_from_before_the_first_entry_of_a_term_is_applied_is_found() {
    is_found(Flaw::GrantBeforeFirstEntry, 1032);
}

#[test]
fn a_grant_to_a_host_that_is_being_given_up_is_found() {
    is_found(Flaw::GrantWhileDeclaringLost, 104);
}

#[test]
fn giving_up_in_a_term_that_has_not_waited_is_found() {
    is_found(Flaw::LostInAnyTerm, 302);
}

#[test]
fn pushed_assignments_are_found() {
    is_found(Flaw::Pushed, 84);
}

#[test]
fn stopped_from_the_state_of_a_unit_is_found() {
    is_found(Flaw::StoppedFromUnitState, 21);
}

#[test]
fn a_clock_that_stands_still_in_a_suspend_is_found() {
    is_found(Flaw::Monotonic, 26);
}

#[test]
fn epochs_that_begin_again_after_a_restore_are_found() {
    is_found(Flaw::SameIncarnation, 95);
}

#[test]
fn a_start_that_outlives_its_lease_is_found() {
    is_found(Flaw::StartAcrossLeases, 347);
}

#[test]
fn a_start_that_outlives_its_epoch_is_found() {
    is_found(Flaw::EpochsStayOpen, 2395);
}

#[test]
fn what_the_times_allow_for_kills_no_vm() {
    for seed in few() {
        let mut model = new(seed, None, FaultLevel::Budget);
        model.run_until(30 * SECOND);
        for _ in 0..10 {
            let leader = model.leader().unwrap();
            let pause = model.rng.range(100_000, SECOND);
            model.restart_daemon(node_index(leader), pause);
            let until = model.now + model.rng.range(8, 15) * SECOND;
            model.run_until(until);
        }
        let killed = (model.seen.get("lapse"), model.seen.get("lost"));
        assert_eq!(killed, (None, None), "seed {seed}: {:?}", model.seen);
        assert_eq!(model.unsettled(), None, "seed {seed}");
    }
}

#[test]
fn a_leader_that_has_stalled_moves_nobody() {
    for seed in few() {
        let mut model = new(seed, None, FaultLevel::Calm);
        model.run_until(40 * SECOND);
        let before = VMS.map(|name| model.host_of(name));
        model.stall_servers(20 * SECOND);
        model.run_until(100 * SECOND);
        assert_eq!(model.seen.get("lost"), None, "seed {seed}: {:?}", model.seen);
        assert_eq!(model.unsettled(), None, "seed {seed}");
        assert!(before.iter().all(Option::is_some), "seed {seed}");
    }
}
