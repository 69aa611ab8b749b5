//! The step after each outcome of a switch, as a restarted daemon finds it.

use blixard_model::SwitchOrder;

use super::*;
use crate::host::unit::ENV_BOOT_KEY;

const RESTART: &str = "stop what is replaced";

/// Only generation 1 has been healthy.
#[track_caller]
fn after(record: SwitchRecord, wanted: u64, expected: &str) {
    let generation = GenerationNumber(wanted);
    let order = SwitchOrder { boot_key: "key".to_owned(), may_switch: true, is_proven: wanted == 1 };
    let assignment = run_with(1, wanted, |run| run.orders.switch = Some(order));
    let unit = ObservedUnit {
        environment: [(ENV_BOOT_KEY.to_owned(), "key".to_owned())].into(),
        ..active(1, record.generation.0)
    };
    let memory = VmMemory { switch: Some(record), ..prepared(1, wanted, Some(PrefetchOutcome::Ready)) };
    let next = |memory, expected: &str| check(Some(assignment.clone()), Some(unit.clone()), memory, expected);
    if expected.starts_with("switch") {
        next(memory.clone(), &format!("report at 1: preparing {wanted}"));
    }
    next(acknowledged(memory, 1, VmReport::Preparing { generation, last_error: None }), expected);
}

fn record(phase: SwitchPhase) -> SwitchRecord {
    SwitchRecord { generation: GenerationNumber(2), number: 1, main_pid: Some(100), drive_bytes: 0, phase }
}

#[test]
fn interrupted_switch_is_repeated_only_in_the_same_guest() {
    after(record(SwitchPhase::Activating), 2, "switch to 2 as number 1");
    after(SwitchRecord { main_pid: Some(99), ..record(SwitchPhase::Activating) }, 2, RESTART);
    after(record(SwitchPhase::NeedsRestart), 2, RESTART);
}

#[test]
fn pending_health_is_reported_only_after_a_crash() {
    after(record(SwitchPhase::Activated), 2, "wait until 120000");
    let of_crashed_guest = SwitchRecord { main_pid: Some(99), ..record(SwitchPhase::Activated) };
    after(of_crashed_guest, 2, "report at 1: running 2, pending");
}

#[test]
fn way_back_is_a_switch_and_then_a_boot() {
    let failed = record(SwitchPhase::Failed("boom".to_owned()));
    after(failed.clone(), 1, "switch to 1 as number 2");
    after(SwitchRecord { generation: GenerationNumber(1), ..failed }, 1, RESTART);
    after(record(SwitchPhase::TimedOut), 1, RESTART);
}

#[test]
fn guest_restarts_after_64_switches() {
    after(SwitchRecord { number: 63, ..record(SwitchPhase::Activated) }, 3, "switch to 3 as number 64");
    after(SwitchRecord { number: 64, ..record(SwitchPhase::Activated) }, 3, RESTART);
}
