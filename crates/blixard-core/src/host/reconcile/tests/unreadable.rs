//! Assignments from a newer server that this version cannot decode.

use super::*;
use crate::fencing::assignment::Unreadable;

const REASON: &str = "update blixardd on n1";

fn unreadable(epoch: u64, generation: Option<u64>) -> Assignment {
    let generation = generation.map(GenerationNumber);
    let reason = REASON.to_owned();
    let intent = Intent::Unreadable(Unreadable { generation, reason });
    Assignment { epoch: Epoch(epoch), intent }
}

#[test]
fn running_vm_survives_unreadable_assignment() {
    let reported = format!("report at 1: preparing 2, failed: {REASON}");
    for state in [UnitState::Activating, UnitState::Active] {
        check(Some(unreadable(1, Some(2))), Some(unit(1, 1, state.clone())), started(1, 1), &reported);
        check(Some(unreadable(1, None)), Some(unit(1, 1, state)), started(1, 1), "wait");
    }
    let generation = GenerationNumber(2);
    let last_error = Some(REASON.to_owned());
    let known = acknowledged(started(1, 1), 1, VmReport::Preparing { generation, last_error });
    check(Some(unreadable(1, Some(2))), Some(active(1, 1)), known, "wait");
}

#[test]
fn unreadable_assignment_is_reported_not_started() {
    let sure = format!("make sure that 2 at 1 has ended: {REASON}");
    check(Some(unreadable(1, Some(2))), None, nothing(), &sure);
    let host_failed = Ended::host_failed(Epoch(1), GenerationNumber(2), REASON.to_owned());
    let memory = VmMemory { ended: Some(host_failed), ..nothing() };
    check(Some(unreadable(1, Some(2))), None, memory, &format!("report at 1: host failed 2: {REASON}"));
    check(Some(unreadable(1, None)), None, nothing(), "wait");
}

#[test]
fn started_vm_counts_as_failure_not_host_failure() {
    for memory in [started(1, 1), acknowledged(nothing(), 1, starting(1))] {
        let sure = format!("make sure that 1 at 1 has ended: {REASON}");
        check(Some(unreadable(1, Some(2))), None, memory, &sure);
    }
}

#[test]
fn epochs_still_end_with_unreadable_assignment() {
    let next = |unit, memory, expected| check(Some(unreadable(2, Some(2))), unit, memory, expected);
    next(Some(active(1, 1)), started(1, 1), "stop what is replaced");
    next(Some(active(2, 1)), ended(2, 1), "stop what is withdrawn");
    next(None, ended(2, 1), "report at 2: failed 1: boom");
    let sure = "make sure that 1 at 2 has ended: the VM exited with result `exit-code`";
    next(Some(unit(2, 1, gone())), started(2, 1), sure);
    let fenced = VmMemory { fenced: Some(Epoch(2)), ..started(2, 1) };
    next(None, fenced, "make sure that 0 at 2 has ended: the host's lease expired");
}

#[test]
fn start_in_flight_continues() {
    let work = Work::Starting { epoch: Epoch(1), generation: GenerationNumber(1) };
    let busy = VmMemory { work, ..nothing() };
    check(Some(unreadable(1, Some(2))), None, busy.clone(), "wait");
    check(Some(unreadable(2, Some(2))), None, busy, "start no more");
}
