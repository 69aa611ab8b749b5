//! Which guests get a graceful shutdown before they are killed.

use std::assert_matches;

use super::*;
use crate::host::unit::{ENV_RUNTIME_DIR, ENV_SHUTDOWN, ENV_STATE_DIR, ENV_STOP_TIMEOUT};

/// A unit that supports a graceful shutdown.
fn askable(epoch: u64, generation: u64, state: UnitState) -> ObservedUnit {
    let environment = [
        (ENV_SHUTDOWN, "/nix/store/x/bin/microvm-shutdown"),
        (ENV_STOP_TIMEOUT, "3000"),
        (ENV_STATE_DIR, "/state"),
        (ENV_RUNTIME_DIR, "/run/vm"),
    ];
    let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    ObservedUnit { environment, ..unit(epoch, generation, state) }
}

#[test]
fn requested_stop_is_graceful() {
    let expected = "ask 100 for 3000 ms, make sure that 0 at 1 has ended: stopped on request";
    for state in [UnitState::Active, UnitState::Activating] {
        check(Some(stop(1)), Some(askable(1, 1, state)), started(1, 1), expected);
    }
    // Also for a unit that this daemon did not start.
    check(Some(stop(1)), Some(askable(1, 1, UnitState::Active)), nothing(), expected);
}

#[test]
fn replaced_generation_stops_gracefully() {
    let asked = "ask 100 for 3000 ms, stop what is replaced";
    let memory = VmMemory { running: started(1, 1).running, ..prepared(1, 2, Some(PrefetchOutcome::Ready)) };
    check(Some(run(1, 2)), Some(askable(1, 1, UnitState::Active)), memory, asked);
}

#[test]
fn run_that_may_have_successor_is_killed_immediately() {
    let old = Some(askable(1, 1, UnitState::Active));
    check(None, old.clone(), started(1, 1), "stop the orphan");
    check(Some(run(2, 1)), old.clone(), started(1, 1), "stop what is replaced");
    check(Some(run(1, 1)), old.clone(), ended(1, 1), "stop what is withdrawn");
    let sure = "make sure that 0 at 2 has ended: stopped on request";
    check(Some(stop(2)), old, started(1, 1), sure);
}

#[test]
fn no_graceful_stop_without_process() {
    for state in [UnitState::Deactivating, gone()] {
        check(Some(stop(1)), Some(askable(1, 1, state)), started(1, 1), STOP_REQUESTED);
    }
    // systemd is about to restart it.
    let pause = ObservedUnit { main_pid: None, ..askable(1, 1, UnitState::Activating) };
    check(Some(stop(1)), Some(pause), started(1, 1), STOP_REQUESTED);
}

#[test]
fn incomplete_unit_environment_prevents_graceful_stop() {
    for name in [ENV_SHUTDOWN, ENV_STOP_TIMEOUT, ENV_STATE_DIR, ENV_RUNTIME_DIR] {
        let mut unit = askable(1, 1, UnitState::Active);
        unit.environment.remove(name);
        check(Some(stop(1)), Some(unit), started(1, 1), STOP_REQUESTED);
    }
}

#[test]
fn start_is_cancelled_when_no_longer_wanted() {
    let work = Work::Starting { epoch: Epoch(1), generation: GenerationNumber(2) };
    let busy = VmMemory { work, ..nothing() };
    check(Some(run(1, 2)), None, busy.clone(), "wait");
    for other in [Some(run(1, 3)), Some(run(2, 2)), Some(stop(1)), None] {
        check(other, Some(unit(1, 2, UnitState::Activating)), busy.clone(), "start no more");
    }
}

#[test]
fn killed_guest_is_reported_with_the_cause() {
    let cause = StopCause::Ended(Ended::requested(Epoch(1))).killed(Epoch(1), "timeout");
    assert_eq!(StopCause::Replaced.killed(Epoch(1), "timeout"), cause);
    let StopCause::Ended(ended) = cause else { panic!("{cause:?}") };
    let memory = VmMemory { ended: Some(ended), ..nothing() };
    let report = failed(0, "killed without a clean shutdown: timeout");
    // A VM that is started again during the stop is assigned at the epoch that has ended.
    for assignment in [stop(1), run(1, 1)] {
        let next = lifecycle::step(Some(&assignment), None, &memory, BootMillis(0));
        assert_matches!(&next, Step::Do(Action::Report { report: sent, .. }) if *sent == report);
    }
}

#[test]
fn failure_reason_names_observed_exit() {
    let killed = ObservedUnit { last_exit: Some(ProcessExit::Signal(9)), ..unit(1, 1, gone()) };
    let expected = "make sure that 1 at 1 has ended: killed by signal 9 (SIGKILL)";
    check(Some(run(1, 1)), Some(killed), started(1, 1), expected);
    let unloaded = VmMemory { last_exit: Some((Epoch(1), ProcessExit::Status(3))), ..started(1, 1) };
    check(Some(run(1, 1)), None, unloaded, "make sure that 1 at 1 has ended: exited with status 3");
}

#[test]
fn forced_stop_skips_graceful_shutdown() {
    let kill = Assignment { epoch: Epoch(1), intent: Intent::Kill };
    check(Some(kill), Some(askable(1, 1, UnitState::Active)), started(1, 1), STOP_REQUESTED);
}
