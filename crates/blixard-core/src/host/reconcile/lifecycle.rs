//! Plans the next step of one VM from its assignment and its unit: fetch, start, report or stop.

use blixard_model::{Epoch, FailureCause, FailureReason, GenerationNumber};

use super::health::{Health, health, restart};
use super::{
    Action, Ended, Exit, Step, StopCause, VmMemory, arrival, prefetch, report, report_then, unreadable,
};
use crate::fencing::assignment::{Assignment, Intent, RunIntent};
use crate::host::unit::graceful_stop;
use crate::model::{HealthStatus, VmReport};
use crate::ports::hypervisor::Pause;
use crate::ports::units::{ObservedUnit, UnitState};
use crate::time::BootMillis;
use crate::vm::state::exit::ProcessExit;

/// The next step of a VM that is idle and is not being deleted.
pub(super) fn step(
    assignment: Option<&Assignment>,
    unit: Option<&ObservedUnit>,
    memory: &VmMemory,
    now: BootMillis,
) -> Step {
    let Some(assignment) = assignment else {
        return unit.map_or(Step::Wait(None), |_| Step::Do(Action::Stop(StopCause::Orphan)));
    };
    let epoch = assignment.epoch;
    // Once this daemon has recorded the end of a VM's run, it may have reported that end, and the VM may already run on
    // another host. So this placement never starts again, even if an older reply from the leader still assigns the VM.
    let ended = memory.ended.as_ref().filter(|ended| ended.epoch == epoch);
    match (&assignment.intent, unit, ended) {
        (_, Some(_), Some(_)) => Step::Do(Action::Stop(StopCause::Withdrawn)),
        (Intent::Stop | Intent::Kill, None, Some(ended)) if ended.exit != Exit::Killed => {
            report(memory, epoch, VmReport::Stopped, None)
        }
        (Intent::Kill, _, None) => Step::end(Ended::requested(epoch)),
        (Intent::Stop, _, None) => Step::Do(stop(epoch, unit, StopCause::Ended(Ended::requested(epoch)))),
        (_, None, Some(ended)) => report(memory, epoch, ended.final_report(), None),
        (_, _, None) if memory.fenced == Some(epoch) => Step::end(Ended::lease_expired(epoch)),
        (Intent::Unreadable(what), unit, None) => unreadable::step(epoch, what, unit, memory),
        (Intent::Receive(run), unit, None) => arrival::step(epoch, run, unit, memory),
        (Intent::Run(_), Some(unit), None)
            if unit.epoch == Some(epoch)
                && unit.state == UnitState::Active
                && arrival::awaits_activation(unit, memory) =>
        {
            Step::Do(Action::Activate { epoch })
        }
        (Intent::Run(run), unit, None) if run.orders.awaits_snapshot => {
            let end = || Step::Do(stop(epoch, unit, StopCause::Ended(Ended::requested(epoch))));
            if unit.is_some_and(|unit| unit.epoch == Some(epoch) && unit.is_up()) {
                prefetch::then(epoch, run, memory, now, end)
            } else {
                end()
            }
        }
        (Intent::Run(run), None, None) => absent(epoch, run, memory),
        (Intent::Run(run), Some(unit), None) => match (unit.epoch == Some(epoch), unit.generation) {
            (true, Some(generation)) if generation == run.generation || Some(generation) == run.continues => {
                present(epoch, run, unit, memory, now)
            }
            (true, Some(_)) if unit.is_up() => prefetch::then(epoch, run, memory, now, || {
                super::switch::or_restart(epoch, run, unit, memory)
            }),
            _ => Step::Do(stop(epoch, Some(unit), StopCause::Replaced)),
        },
    }
}

/// Stops a VM, gracefully if its unit belongs to the current placement (epoch). A unit from another placement is killed
/// immediately, because the VM may already run elsewhere.
pub(super) fn stop(epoch: Epoch, unit: Option<&ObservedUnit>, cause: StopCause) -> Action {
    match unit.filter(|unit| unit.epoch == Some(epoch)).and_then(graceful_stop) {
        Some(ask) => Action::Shutdown { epoch, ask: Box::new(ask), cause },
        None => Action::Stop(cause),
    }
}

/// Plans the next step for a VM that should run but has no systemd unit: it was never started here, or its unit is
/// gone.
fn absent(epoch: Epoch, run: &RunIntent, memory: &VmMemory) -> Step {
    let has_started = |generation| memory.has_started(epoch, generation);
    if has_started(run.generation) || run.continues.is_some_and(has_started) {
        let exit = memory.last_exit.filter(|(exit_epoch, _)| *exit_epoch == epoch);
        let reason = exit.map_or_else(|| "the VM exited".to_owned(), |(_, exit)| exit.to_string());
        return Step::end(Ended::failed(epoch, run.generation, reason));
    }
    if memory.lacking == Some((epoch, run.generation)) {
        let fetching = VmReport::Fetching { generation: run.generation };
        return report_then(memory, epoch, fetching, || {
            Step::Do(Action::Fetch { epoch, run: Box::new(run.clone()) })
        });
    }
    // The VM's `Starting` report must be in the Raft log before any process of the VM exists.
    let starting = VmReport::Starting { generation: run.generation };
    report_then(memory, epoch, starting, || Step::Do(Action::Start { epoch, run: Box::new(run.clone()) }))
}

/// Decides what to report about a VM whose expected systemd unit exists.
fn present(epoch: Epoch, run: &RunIntent, unit: &ObservedUnit, memory: &VmMemory, now: BootMillis) -> Step {
    let generation = run.generation;
    if !unit.is_up() {
        return down(epoch, generation, unit);
    }
    let health = health(run, unit, memory, now);
    if let Some(step) = super::switch::step(epoch, run, unit, memory, &health) {
        return step;
    }
    match health {
        Health::Known(health, again) => {
            // A deployment ends with the report of health, and must know the guest's problems by then.
            if health != HealthStatus::Pending
                && let Some(report) = memory.diagnosis_report(epoch, run)
            {
                return Step::Do(Action::Report { epoch, report });
            }
            // The status is reported first, so a host that cannot reach the servers restarts nothing.
            match report(memory, epoch, VmReport::Running { generation, health }, again) {
                // A restart would lose the writes that a paused guest waits to repeat.
                Step::Wait(None) if !memory.paused.is_some_and(Pause::is_retried) => {
                    restart(epoch, run, unit, memory, now)
                }
                step => step,
            }
        }
        Health::Unknown(again) => Step::Wait(again),
        Health::RunChecks => Step::Do(Action::Probe(Box::new(run.clone()))),
    }
}

/// Decides the next step for a VM whose run in this placement (epoch) is ending or has ended.
pub(super) fn down(epoch: Epoch, generation: GenerationNumber, unit: &ObservedUnit) -> Step {
    let ended = match &unit.state {
        UnitState::Ended { result } => {
            let reason = match unit.last_exit {
                Some(exit) if ["exit-code", "signal", "core-dump", "oom-kill"].contains(&result.as_str()) => {
                    exit.to_string()
                }
                Some(exit) => format!("{exit}; systemd's result is `{result}`"),
                None => format!("the VM exited with result `{result}`"),
            };
            let cause = unit.last_exit.map_or(FailureCause::Other, ProcessExit::cause);
            Ended { epoch, generation, exit: Exit::Failed, reason: FailureReason::new(cause, reason) }
        }
        UnitState::Completed => Ended {
            epoch,
            generation,
            exit: Exit::Succeeded,
            reason: FailureReason::other("the task completed"),
        },
        UnitState::Deactivating | UnitState::Activating | UnitState::Active => return Step::Wait(None),
    };
    Step::end(ended)
}
