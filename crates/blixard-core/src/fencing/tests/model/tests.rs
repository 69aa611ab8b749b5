//! Model runs: faults never break the invariant, each injected flaw does, and tolerated delays kill no VM.

use super::Flaw;
use super::cluster::{FaultLevel, MACHINES, Model, SECOND, VMS, node_index};
use super::outage::{Exceptions, PINNED, REPLACED};
use crate::fixture::vm;
use crate::model::command::{Command, FenceCommand};

/// When fault injection ends, and when the cluster must have converged.
const FAULTS_END: u64 = 100 * SECOND;
const SETTLED_BY: u64 = 320 * SECOND;

/// Default number of seeds. `BLIXARD_LEASE_SEEDS` overrides it.
const SEEDS: u64 = 34;

fn seeds() -> std::ops::Range<u64> {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse().ok());
    match number("BLIXARD_LEASE_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("BLIXARD_LEASE_SEEDS").unwrap_or(SEEDS),
    }
}

/// The seeds for runs with few faults.
fn few() -> std::ops::Range<u64> {
    let all = seeds();
    all.start..all.end.min(all.start + 20)
}

fn new(seed: u64, flaw: Option<Flaw>, fault_level: FaultLevel) -> Model {
    let mut model = Model::new(seed, flaw, fault_level);
    model.trace = std::env::var_os("BLIXARD_LEASE_TRACE").is_some();
    model
}

/// Runs one seed with all faults, heals the cluster, and returns the result.
fn chaos_run(seed: u64, flaw: Option<Flaw>) -> (Model, Result<(), String>) {
    run_and_heal(new(seed, flaw, FaultLevel::Chaos))
}

fn run_and_heal(mut model: Model) -> (Model, Result<(), String>) {
    model.run_until(FAULTS_END);
    model.heal();
    // Long-delayed messages are still delivered.
    model.run_until(FAULTS_END + 100 * SECOND);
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
fn at_most_one_machine_runs_each_vm_under_faults() {
    let mut seen = std::collections::BTreeMap::new();
    for seed in seeds() {
        let (model, outcome) = chaos_run(seed, None);
        if let Err(problem) = outcome {
            panic!("BLIXARD_LEASE_SEED={seed}: {problem}");
        }
        for (what, count) in model.seen {
            *seen.entry(what).or_insert(0) += count;
        }
    }
    // The runs prove nothing unless they reach each of these events.
    if seeds().end - seeds().start >= SEEDS {
        for what in [
            "start",
            "lapse",
            "lost",
            "back",
            "armed",
            "settled",
            "quarantine over",
            "voters changed",
            "pause confirmed",
            "extension over",
        ] {
            assert!(seen.get(what).is_some_and(|&count| count > 3), "{what}: {seen:?}");
        }
    }
    println!("{seen:?}");
}

#[test]
fn at_most_one_machine_runs_each_vm_while_it_moves() {
    let mut seen = [("activated", 0), ("resumed", 0)];
    for seed in seeds() {
        let mut model = Model::with(Exceptions::Moves, seed, None, FaultLevel::Chaos);
        model.trace = std::env::var_os("BLIXARD_LEASE_TRACE").is_some();
        let (model, outcome) = run_and_heal(model);
        assert_eq!(outcome, Ok(()), "BLIXARD_LEASE_SEED={seed}");
        seen = seen.map(|(what, count)| (what, count + model.seen.get(what).unwrap_or(&0)));
    }
    assert!(seeds().count() == 1 || seen.iter().all(|(_, count)| *count > 3), "{seen:?}");
    println!("{seen:?}");
}

#[test]
fn oracle_detects_execution_of_reserved_epoch() {
    is_found(Flaw::ReservedEpochExecutes, 2);
}

/// In this seed a restore leaves a single host, which has no deadline, and the operator declares it lost.
#[test]
fn host_without_deadline_is_replaced_once_it_is_off() {
    assert_eq!(chaos_run(7509, None).1, Ok(()));
}

/// The violation that the oracle finds during or shortly after fault injection.
fn violation(seed: u64, flaw: Flaw) -> Option<String> {
    let mut model = new(seed, Some(flaw), FaultLevel::Chaos);
    model.run_until(FAULTS_END);
    model.heal();
    model.run_until(FAULTS_END + 30 * SECOND);
    model.violation
}

/// Asserts that some seed exposes the flaw. The seed `known` is tried first.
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
fn oracle_detects_relative_deadline() {
    is_found(Flaw::RelativeFeed, 1119);
}

#[test]
fn oracle_detects_grant_without_quorum_round() {
    is_found(Flaw::LeaderLease, 125);
}

#[test]
fn oracle_detects_missing_grace_after_election() {
    is_found(Flaw::NoGraceAtElection, 2);
}

#[test]
fn oracle_detects_grant_before_first_entry() {
    is_found(Flaw::GrantBeforeFirstEntry, 1032);
}

#[test]
fn oracle_detects_grant_while_declaring_lost() {
    is_found(Flaw::GrantWhileDeclaringLost, 104);
}

#[test]
fn oracle_detects_node_lost_from_other_term() {
    is_found(Flaw::LostInAnyTerm, 302);
}

#[test]
fn oracle_detects_pushed_assignments() {
    is_found(Flaw::Pushed, 84);
}

#[test]
fn oracle_detects_stopped_report_from_unit_state() {
    is_found(Flaw::StoppedFromUnitState, 21);
}

#[test]
fn oracle_detects_clock_stopped_by_suspend() {
    is_found(Flaw::Monotonic, 26);
}

#[test]
fn oracle_detects_epoch_reuse_after_restore() {
    is_found(Flaw::SameIncarnation, 95);
}

#[test]
fn oracle_detects_start_outliving_its_lease() {
    is_found(Flaw::StartAcrossLeases, 347);
}

#[test]
fn oracle_detects_start_outliving_its_epoch() {
    is_found(Flaw::EpochsStayOpen, 2395);
}

#[test]
fn oracle_detects_armed_host_during_pause() {
    is_found(Flaw::ArmedWhilePaused, 18);
}

#[test]
fn oracle_detects_arming_without_confirmation() {
    is_found(Flaw::ArmedAtResume, 43);
}

#[test]
fn oracle_detects_uncommitted_extension() {
    is_found(Flaw::UncommittedExtension, 17);
}

#[test]
fn oracle_detects_extension_forgotten_at_restart() {
    is_found(Flaw::ExtensionEndsAtRestart, 78);
}

#[test]
fn oracle_detects_unconfirmed_shortening() {
    is_found(Flaw::UnconfirmedShortening, 44);
}

#[test]
fn oracle_detects_host_inferring_keep() {
    is_found(Flaw::HostInfersKeep, 30);
}

#[test]
fn oracle_detects_replacement_without_opt_in() {
    is_found(Flaw::ReplacedWithoutOptIn, 30);
}

/// A cluster without faults, once all hosts have joined and all VMs run.
fn calm(exceptions: Exceptions, seed: u64, flaw: Option<Flaw>) -> Model {
    let mut model = Model::with(exceptions, seed, flaw, FaultLevel::Calm);
    model.run_until(40 * SECOND);
    assert_eq!(model.unsettled(), None, "seed {seed}");
    model
}

#[test]
fn leader_without_quorum_times_out_no_host() {
    for seed in few().take(3) {
        for (flaw, times_out) in [(None, false), (Some(Flaw::TimeoutWithoutQuorum), true)] {
            let mut model = calm(Exceptions::None, seed, flaw);
            model.cut_all_links(20 * SECOND);
            model.run_until(90 * SECOND);
            assert_eq!(model.seen.contains_key("timed out"), times_out, "seed {seed}: {:?}", model.seen);
            assert_eq!(model.unsettled(), None, "seed {seed}");
        }
    }
}

#[test]
fn outage_kills_only_movable_vms_and_none_while_paused() {
    for (seed, paused) in few().take(3).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut model = calm(Exceptions::All, seed, None);
        if paused {
            model.propose_at(model.now, 0, Command::Fence(FenceCommand::PauseFailover { server: None }));
        }
        model.run_until(43 * SECOND);
        model.cut_all_links(20 * SECOND);
        model.run_until(62 * SECOND);
        let runs = ["web", PINNED].map(|name| model.host_of(name).is_some());
        assert_eq!(runs, [paused, true], "seed {seed}");
    }
}

#[test]
fn replaced_vm_overlaps_only_until_its_host_reconnects() {
    let mut model = calm(Exceptions::All, 0, None);
    let instances = |model: &Model| {
        model.machines.iter().filter(|machine| machine.executes(&vm(REPLACED), model.now)).count()
    };
    let host = model.host_of(REPLACED).unwrap();
    for other in (0..MACHINES).filter(|&other| other != host) {
        model.block(host, other, 70 * SECOND);
        model.block(other, host, 70 * SECOND);
    }
    model.run_until(69 * SECOND);
    assert_eq!(instances(&model), 2);
    model.run_until(100 * SECOND);
    assert_eq!((instances(&model), model.unsettled(), model.violation), (1, None, None));
}

#[test]
fn daemon_stopped_on_purpose_keeps_its_vms() {
    for seed in few().take(3) {
        let mut model = calm(Exceptions::Extensions, seed, None);
        let host = model.host_of("web").unwrap();
        let process = |model: &Model| model.machines[host].processes.get(&vm("web")).map(|run| run.serial);
        let before = process(&model);
        model.stop_daemon(host, 3 * SECOND, 10 * SECOND);
        model.run_until(90 * SECOND);
        assert_eq!((process(&model), model.seen.get("lost")), (before, None), "seed {seed}");
        assert!(model.seen.contains_key("extension over"), "seed {seed}");
    }
}

#[test]
fn extension_ends_early_only_if_the_watchdog_confirms() {
    for host in [2, 3] {
        let mut model = calm(Exceptions::Extensions, 0, None);
        model.stop_daemon(host, 3 * SECOND, SECOND);
        model.run_until(55 * SECOND);
        assert_eq!(model.seen.contains_key("extension over"), Model::can_shorten(host), "{:?}", model.seen);
    }
}

#[test]
fn tolerated_delays_kill_no_vm() {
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
fn stalled_leader_declares_no_host_lost() {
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
