//! How the end of a task is handled.

use blixard_model::definition::VmKind;

use super::*;

fn task(epoch: u64, generation: u64) -> Assignment {
    run_with(epoch, generation, |run| run.spec.kind = VmKind::Task)
}

fn completed(epoch: u64, generation: u64) -> ObservedUnit {
    ObservedUnit { main_pid: None, ..unit(epoch, generation, UnitState::Completed) }
}

#[test]
fn completed_task_is_reported_and_not_restarted() {
    let gone = "make sure that nothing is left of 1 at 1, which has succeeded";
    check(Some(task(1, 1)), Some(completed(1, 1)), started(1, 1), gone);
    // Also by a daemon that was down when the task ended.
    check(Some(task(1, 1)), Some(completed(1, 1)), nothing(), gone);
    let epoch = Epoch(1);
    let generation = GenerationNumber(1);
    let over = Ended { epoch, generation, exit: Exit::Succeeded, reason: "".into() };
    let memory = VmMemory { ended: Some(over), ..nothing() };
    check(Some(task(1, 1)), None, memory.clone(), "report at 1: succeeded 1");
    let reported = acknowledged(memory, 1, VmReport::Succeeded { generation });
    check(Some(task(1, 1)), None, reported, "wait");
}

#[test]
fn completion_of_unwanted_task_is_not_success() {
    check(Some(stop(1)), Some(completed(1, 1)), started(1, 1), STOP_REQUESTED);
    check(Some(task(1, 2)), Some(completed(1, 1)), started(1, 1), "stop what is replaced");
    check(Some(task(2, 1)), Some(completed(1, 1)), started(1, 1), "stop what is replaced");
    check(None, Some(completed(1, 1)), started(1, 1), "stop the orphan");
    // It was shut down with its host, or killed when the lease expired.
    let fenced = VmMemory { fenced: Some(Epoch(1)), ..started(1, 1) };
    let lease = "make sure that 0 at 1 has ended: the host's lease expired";
    check(Some(task(1, 1)), Some(completed(1, 1)), fenced, lease);
}

#[test]
fn task_with_error_result_has_failed() {
    let failed = "make sure that 1 at 1 has ended: the VM exited with result `exit-code`";
    check(Some(task(1, 1)), Some(unit(1, 1, gone())), started(1, 1), failed);
}

#[test]
fn running_task_is_healthy_immediately() {
    let active = ActiveSpell { main_pid: Some(100), restarts: 0, since: BootMillis(0) };
    let memory = VmMemory { active: Some(active), ..started(1, 1) };
    let healthy = "report at 1: running 1, healthy";
    check(Some(task(1, 1)), Some(unit(1, 1, UnitState::Active)), memory, healthy);
}
