//! Decides whether a running VM is healthy, according to its spec.

use blixard_model::definition::VmKind;
use blixard_model::{Epoch, FailureReason};

use super::lifecycle::stop;
use super::{Checks, Ended, Exit, Started, Step, StopCause, VmMemory};
use crate::fencing::assignment::RunIntent;
use crate::host::assessment::uses_default_check;
use crate::model::{HealthStatus, VmReport};
use crate::ports::units::{ObservedUnit, UnitState};
use crate::time::BootMillis;
use crate::vm::state::exit::ProcessExit;

/// The result of evaluating a running VM's health.
pub(super) enum Health {
    /// The VM's health status, and when to evaluate it again.
    Known(HealthStatus, Option<BootMillis>),
    /// The VM's health checks must be started.
    RunChecks,
    /// There is nothing to report yet. Holds when to evaluate the health again.
    Unknown(Option<BootMillis>),
}

impl HealthStatus {
    pub(super) fn unhealthy(text: impl Into<String>) -> Self {
        Self::Unhealthy { reason: FailureReason::other(text) }
    }
}

/// Evaluates the health of a VM whose systemd unit is running the expected generation.
pub(super) fn health(run: &RunIntent, unit: &ObservedUnit, memory: &VmMemory, now: BootMillis) -> Health {
    let policy = &run.spec.health;
    let this =
        |started: &Started| unit.epoch == Some(started.epoch) && unit.generation == Some(started.generation);
    let started = memory.running.filter(this).map_or(now, |started| started.at);
    let deadline = BootMillis(started.0.saturating_add(policy.deadline_ms));
    // A VM that is not healthy yet is pending until its health deadline, and unhealthy after it.
    let not_yet = |reason: &str, again: Option<BootMillis>| {
        if now < deadline {
            let again = again.map_or(deadline, |at| at.min(deadline));
            return Health::Known(HealthStatus::Pending, Some(again));
        }
        let reason = reported_reason(run, unit, memory).unwrap_or(reason);
        Health::Known(HealthStatus::unhealthy(reason), again)
    };
    let is_active = unit.state == UnitState::Active;
    let spell = memory
        .active
        .filter(|spell| is_active && spell.main_pid == unit.main_pid && spell.restarts == unit.restarts);
    let Some(spell) = spell else {
        // The guest's console shows nothing of this, and systemd forgets it at the restart.
        if let Some(exit @ ProcessExit::OutOfMemory) = unit.last_exit {
            return Health::Known(HealthStatus::unhealthy(exit.to_string()), None);
        }
        return not_yet("did not start before the health deadline", None);
    };
    if let Some(cause) = memory.paused {
        return Health::Known(HealthStatus::paused(cause), None);
    }
    if memory.has_inherited_pause() {
        return Health::Unknown(None);
    }
    // A task does not need to stay up to count as healthy.
    if run.spec.kind == VmKind::Task {
        return Health::Known(HealthStatus::Healthy, None);
    }
    let steady = BootMillis(spell.since.0.saturating_add(policy.active_for_ms));
    let was_judged = memory.inherited_health().is_some_and(|health| *health != HealthStatus::Pending);
    if !run.spec.notify && now < steady && !was_judged {
        if memory.lacks_record() {
            return Health::Unknown(Some(steady));
        }
        return not_yet("did not stay up long enough before the health deadline", Some(steady));
    }
    if !has_checks(run) && run.expectations.is_none() {
        return Health::Known(HealthStatus::Healthy, None);
    }
    match &memory.checks {
        _ if memory.runs_other_checks(run) => Health::RunChecks,
        // The guest has booted long ago, so new checks get no time to begin passing.
        Checks::Failed { reason } if memory.is_unproven(run) => {
            Health::Known(HealthStatus::unhealthy(reason), None)
        }
        Checks::Passed if memory.is_unproven(run) && uses_default_check(policy) => {
            required_ports(run, memory)
        }
        Checks::Waiting => {
            let missed = reported_reason(run, unit, memory);
            Health::Known(missed.map_or(HealthStatus::Pending, HealthStatus::unhealthy), None)
        }
        Checks::Passed => Health::Known(HealthStatus::Healthy, None),
        Checks::NotAsked => Health::RunChecks,
        Checks::Started => Health::Unknown(None),
        Checks::Failed { reason } => not_yet(reason, None),
        Checks::Unhealthy { reason, .. } => Health::Known(HealthStatus::unhealthy(reason), None),
    }
}

/// Whether anything but its ports can make a running VM unhealthy.
pub(super) fn has_checks(run: &RunIntent) -> bool {
    !uses_default_check(&run.spec.health) || run.spec.agent.is_some()
}

/// The health of a generation that replaces a healthy one in place.
fn required_ports(run: &RunIntent, memory: &VmMemory) -> Health {
    for &port in run.expectations.iter().flat_map(|expected| &expected.required) {
        let Some(diagnosis) = memory.diagnosis.as_ref().filter(|diagnosis| diagnosis.has_checked(port))
        else {
            return Health::Unknown(None);
        };
        if let Some(reason) = diagnosis.port_problem(port) {
            return Health::Known(HealthStatus::unhealthy(reason), None);
        }
    }
    Health::Known(HealthStatus::Healthy, None)
}

/// The reason that the servers have recorded, if they know this run as unhealthy. A VM that has missed its deadline
/// keeps that reason, so that a changing one does not flood the Raft log.
fn reported_reason<'a>(run: &RunIntent, unit: &ObservedUnit, memory: &'a VmMemory) -> Option<&'a str> {
    match &memory.acknowledged {
        Some((
            epoch,
            VmReport::Running { generation, health: health @ HealthStatus::Unhealthy { reason } },
        )) if unit.epoch == Some(*epoch) && *generation == run.generation && !health.is_paused() => {
            Some(reason)
        }
        _ => None,
    }
}

/// Ends the run of a VM that was healthy and has been unhealthy for `health.restartAfterMs`.
pub(super) fn restart(
    epoch: Epoch,
    run: &RunIntent,
    unit: &ObservedUnit,
    memory: &VmMemory,
    now: BootMillis,
) -> Step {
    let (Some(after_ms), Checks::Unhealthy { reason, since, was_healthy: true }) =
        (run.spec.health.restart_after_ms, &memory.checks)
    else {
        return Step::Wait(None);
    };
    let due = BootMillis(since.0.saturating_add(after_ms));
    if now < due {
        return Step::Wait(Some(due));
    }
    let reason = FailureReason::other(format!("unhealthy: {reason}"));
    let ended = Ended { epoch, generation: run.generation, exit: Exit::Unhealthy, reason };
    Step::Do(stop(epoch, Some(unit), StopCause::Ended(ended)))
}
