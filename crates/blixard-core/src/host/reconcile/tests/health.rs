//! When a VM counts as healthy.

use blixard_model::definition::{CheckTarget, Health};
use blixard_model::{Epoch, GenerationNumber};

use super::{active, run_with, started, unit};
use crate::fencing::assignment::{Assignment, Expectations, Intent, RunIntent};
use crate::fixture::running;
use crate::host::reconcile::{ActiveSpell, Checks, Started, VmMemory};
use crate::model::{Diagnosis, HealthStatus, VmReport};
use crate::ports::hypervisor::Pause;
use crate::ports::units::{ObservedUnit, UnitState};
use crate::time::BootMillis;

const PENDING: &str = "report at 1: running 1, pending";
const HEALTHY: &str = "report at 1: running 1, healthy";

/// A VM that must be active for 3 s, with one check and a health deadline of 10 s.
fn assigned_with(change: impl FnOnce(&mut RunIntent)) -> Assignment {
    run_with(1, 1, |run| {
        run.spec.health.active_for_ms = 3000;
        run.spec.health.deadline_ms = 10_000;
        run.spec.health.checks = vec![CheckTarget::Tcp { address: "10.0.0.2:80".to_owned() }.into()];
        change(run);
    })
}

fn assigned(notify: bool, has_checks: bool) -> Assignment {
    assigned_with(|run| {
        run.spec.notify = notify;
        if !has_checks {
            run.spec.health.checks.clear();
        }
    })
}

/// Started at 1000, and active since `since`.
fn memory(since: Option<u64>) -> VmMemory {
    let active =
        since.map(|since| ActiveSpell { main_pid: Some(100), restarts: 0, since: BootMillis(since) });
    let started = Started { epoch: Epoch(1), generation: GenerationNumber(1), at: BootMillis(1000) };
    VmMemory { running: Some(started), active, ..VmMemory::default() }
}

#[track_caller]
fn check_at(now: u64, run: Assignment, unit: Option<ObservedUnit>, memory: VmMemory, expected: &str) {
    super::check_at(now, Some(run), unit, memory, expected);
}

#[track_caller]
fn check_active(now: u64, run: Assignment, memory: VmMemory, expected: &str) {
    check_at(now, run, Some(active(1, 1)), memory, expected);
}

fn reported(memory: VmMemory, health: HealthStatus) -> VmMemory {
    VmMemory { acknowledged: Some((Epoch(1), running(1, health))), ..memory }
}

fn unhealthy(reason: &str) -> String {
    format!("report at 1: running 1, unhealthy: {reason}")
}

#[test]
fn runner_without_notify_must_stay_up() {
    let check = |now, expected: &str| {
        check_active(now, assigned(false, false), memory(Some(2000)), expected);
    };
    check(2000, PENDING);
    check(4999, PENDING);
    check(5000, HEALTHY);
    check(99_999, HEALTHY);
}

#[test]
fn pending_health_wakes_at_next_possible_change() {
    let check = |now, since, expected: &str| {
        let memory = reported(memory(since), HealthStatus::Pending);
        check_active(now, assigned(false, false), memory, expected);
    };
    check(2000, Some(2000), "wait until 5000");
    check(9000, Some(9000), "wait until 11000");
    check(2000, None, "wait until 11000");
}

#[test]
fn notifying_runner_is_healthy_once_active() {
    let seen = |state| Some(unit(1, 1, state));
    check_at(2000, assigned(true, false), seen(UnitState::Active), memory(Some(2000)), HEALTHY);
    check_at(2000, assigned(true, false), seen(UnitState::Activating), memory(None), PENDING);
    // An activating unit is not up, even if an earlier active period is recorded.
    check_at(2000, assigned(true, false), seen(UnitState::Activating), memory(Some(1500)), PENDING);
}

#[test]
fn vm_is_unhealthy_after_deadline_but_can_recover() {
    let not_up = unhealthy("did not start before the health deadline");
    let starts = || Some(unit(1, 1, UnitState::Activating));
    check_at(10_999, assigned(false, false), starts(), memory(None), PENDING);
    check_at(11_000, assigned(false, false), starts(), memory(None), &not_up);
    let not_long = unhealthy("did not stay up long enough before the health deadline");

    check_active(10_999, assigned(false, false), memory(Some(9000)), PENDING);
    check_active(11_000, assigned(false, false), memory(Some(9000)), &not_long);
    check_active(12_000, assigned(false, false), memory(Some(9000)), HEALTHY);
    let reason = "did not stay up long enough before the health deadline".to_owned();
    let known = reported(memory(Some(9000)), HealthStatus::Unhealthy { reason: reason.into() });
    check_active(11_000, assigned(false, false), known, "wait until 12000");
}

#[test]
fn restart_begins_new_active_period() {
    let again = |since| {
        let restarted = ObservedUnit { restarts: 1, main_pid: Some(200), ..active(1, 1) };
        let since = BootMillis(since);
        let spell = ActiveSpell { main_pid: Some(200), restarts: 1, since };
        (Some(restarted), VmMemory { active: Some(spell), ..memory(None) })
    };
    let (seen, remembered) = again(6000);
    check_at(8999, assigned(false, false), seen.clone(), remembered.clone(), PENDING);
    check_at(9000, assigned(false, false), seen, remembered, HEALTHY);
    // The active period of the previous process does not count for this one.
    let (seen, _) = again(6000);
    check_at(8000, assigned(false, false), seen, memory(Some(2000)), PENDING);
}

#[test]
fn deadline_ignores_start_of_other_generation() {
    let mut memory = started(1, 7);
    memory.active = Some(ActiveSpell { main_pid: Some(100), restarts: 0, since: BootMillis(50_000) });
    check_active(50_000, assigned(false, false), memory, PENDING);
}

fn failed(reason: &str) -> Checks {
    Checks::Failed { reason: reason.to_owned() }
}

fn unhealthy_since(since: u64, was_healthy: bool) -> Checks {
    Checks::Unhealthy { reason: "refused".to_owned(), since: BootMillis(since), was_healthy }
}

/// Memory of a VM whose status "unhealthy: refused" the servers have acknowledged.
fn known_unhealthy(checks: Checks) -> VmMemory {
    reported(VmMemory { checks, ..memory(Some(2000)) }, HealthStatus::Unhealthy { reason: "refused".into() })
}

#[test]
fn status_follows_verdict_of_checks() {
    let check = |now, checks, expected: &str| {
        let memory = VmMemory { checks, ..memory(Some(2000)) };
        check_active(now, assigned(false, true), memory, expected);
    };
    check(4999, Checks::NotAsked, PENDING);
    check(5000, Checks::NotAsked, "probe 1");
    check(5050, Checks::Started, "wait");
    check(5100, failed("refused"), PENDING);
    check(10_999, failed("refused"), PENDING);
    check(6100, Checks::Passed, HEALTHY);
    check(7000, unhealthy_since(7000, false), &unhealthy("refused"));
    check(11_000, failed("refused"), &unhealthy("refused"));
    check(12_000, Checks::Passed, HEALTHY);
}

#[test]
fn failing_checks_wake_plan_at_deadline() {
    let pending =
        reported(VmMemory { checks: failed("refused"), ..memory(Some(2000)) }, HealthStatus::Pending);
    check_active(5100, assigned(false, true), pending, "wait until 11000");
}

#[test]
fn reason_is_frozen_after_deadline() {
    check_active(12_000, assigned(false, true), known_unhealthy(failed("status 503")), "wait");
}

#[test]
fn guest_with_agent_is_checked_by_default() {
    let run = assigned_with(|run| {
        run.spec.health.checks.clear();
        run.spec.agent = Some("serial:agent.sock".parse().unwrap());
    });
    check_active(5000, run, memory(Some(2000)), "probe 1");
}

#[test]
fn restart_needs_option_and_earlier_success() {
    let check = |now, after_ms, memory, expected: &str| {
        let run = assigned_with(|run| run.spec.health.restart_after_ms = after_ms);
        check_active(now, run, memory, expected);
    };
    let known = |was_healthy| known_unhealthy(unhealthy_since(20_000, was_healthy));
    check(24_999, Some(5000), known(true), "wait until 25000");
    check(25_000, Some(5000), known(true), "make sure that 1 at 1 has ended: unhealthy: refused");
    check(25_000, Some(5000), VmMemory { acknowledged: None, ..known(true) }, &unhealthy("refused"));
    check(99_000, Some(5000), known(false), "wait");
    check(99_000, None, known(true), "wait");
}

#[test]
fn slow_crash_loop_is_unhealthy_at_deadline() {
    // Each run ends after 2 s, so the VM never stays up for 3 s and never uses up its restart burst.
    let check = |now: u64, restarts: u32, state, expected: &str| {
        let seen = ObservedUnit { restarts, ..unit(1, 1, state) };
        let spell = ActiveSpell { main_pid: seen.main_pid, restarts, since: BootMillis(now - 1999) };
        let memory = VmMemory { active: Some(spell), ..memory(None) };
        check_at(now, assigned(false, false), Some(seen), memory, expected);
    };
    check(3000, 0, UnitState::Active, PENDING);
    check(10_999, 2, UnitState::Active, PENDING);
    check(11_000, 2, UnitState::Active, &unhealthy("did not stay up long enough before the health deadline"));
    check(11_000, 2, UnitState::Activating, &unhealthy("did not start before the health deadline"));
}

#[test]
fn adopted_vm_is_not_reported_as_starting() {
    let adopted = |health: Option<HealthStatus>| VmMemory {
        is_adopted: true,
        recorded: health.map(|health| (Epoch(1), running(1, health))),
        ..memory(Some(1000))
    };
    let check = |memory, expected| check_active(1000, assigned(false, false), memory, expected);
    check(adopted(Some(HealthStatus::Healthy)), HEALTHY);
    check(adopted(Some(HealthStatus::Pending)), PENDING);
    check(adopted(None), "wait until 4000");
}

#[test]
fn paused_guest_is_reported_and_not_restarted() {
    let assignment = assigned_with(|run| run.spec.health.restart_after_ms = Some(1000));
    let checks =
        Checks::Unhealthy { reason: "no response".to_owned(), since: BootMillis(6000), was_healthy: true };
    let mut paused = VmMemory { checks, ..memory(Some(2000)) };
    assert!(paused.may_be_paused());
    assert!(paused.record_pause(Some(Pause::DiskFull), BootMillis(50_000)));
    let check = |memory, expected: &str| check_active(60_000, assignment.clone(), memory, expected);
    check(paused.clone(), &unhealthy(&format!("paused: {}", Pause::DiskFull)));
    let mut known = reported(paused, HealthStatus::paused(Pause::DiskFull));
    check(known.clone(), "wait");

    assert!(known.record_pause(None, BootMillis(60_000)));
    check(known.clone(), "probe 1");
    // The time of the pause does not count against the health deadline.
    check(VmMemory { checks: failed("refused"), ..known }, PENDING);
}

#[test]
fn new_daemon_keeps_a_recorded_pause_until_the_guest_runs() {
    let recorded = Some((Epoch(1), running(1, HealthStatus::paused(Pause::DiskFull))));
    let mut adopted = VmMemory { is_adopted: true, recorded, ..memory(Some(2000)) };
    let check = |memory, expected: &str| check_active(9000, assigned(false, false), memory, expected);
    check(adopted.clone(), "wait");
    assert!(adopted.record_pause(None, BootMillis(9000)));
    check(adopted, HEALTHY);
}

#[test]
fn continued_unit_is_judged_by_the_new_checks_alone() {
    let Assignment { epoch, intent: Intent::Run(mut next) } = assigned(true, true) else { panic!() };
    (next.generation, next.continues) = (GenerationNumber(2), Some(GenerationNumber(1)));
    let check = |checked: &Health, checks, expected: &str| {
        let healthy = reported(memory(Some(2000)), HealthStatus::Healthy);
        let memory = VmMemory { checks, checked: Some(checked.clone()), ..healthy };
        check_active(3000, Assignment { epoch, intent: Intent::Run(next.clone()) }, memory, expected);
    };
    let old = &Health::default();
    let new = &next.spec.health;
    check(old, Checks::Passed, "probe 2");
    check(new, Checks::Passed, "report at 1: running 2, healthy");
    check(new, failed("refused"), "report at 1: running 2, unhealthy: refused");
}

#[test]
fn watch_of_a_unit_outlasts_the_deadline() {
    let waiting = VmMemory { checks: Checks::Waiting, ..memory(Some(2000)) };
    check_active(20_000, assigned(true, true), waiting, PENDING);
}

#[test]
fn diagnosis_precedes_health_if_the_leader_expects_one() {
    let diagnosis = Diagnosis { open_ports: [80].into(), ..Diagnosis::default() };
    let mut memory =
        VmMemory { checks: Checks::Passed, diagnosis: Some(diagnosis.clone()), ..memory(Some(2000)) };
    let mut assignment = assigned(true, true);
    check_active(3000, assignment.clone(), memory.clone(), HEALTHY);
    let Intent::Run(run) = &mut assignment.intent else { panic!() };
    run.expectations = Some(Expectations::default());
    check_active(3000, assignment.clone(), memory.clone(), "report at 1: open ports {80}");
    let report = VmReport::Diagnosed { generation: GenerationNumber(1), diagnosis: diagnosis.into() };
    memory.accept_diagnosis(Epoch(1), report);
    check_active(3000, assignment, memory, HEALTHY);
}
