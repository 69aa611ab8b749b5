//! Decides whether a running VM is healthy, according to its spec.

use blixard_types::spec::VmKind;

use super::{ActiveSpell, Checks, Started, VmMemory};
use crate::fencing::assignment::RunIntent;
use crate::ports::BootMillis;
use crate::ports::units::{ObservedUnit, UnitState};
use crate::state_machine::state::HealthStatus;

/// Interval between rounds of health checks while a VM is not healthy yet.
const PROBE_EVERY_MS: u64 = 1000;

/// The result of evaluating a running VM's health.
pub(super) enum Health {
    /// The VM's health status, and when to evaluate it again.
    Known(HealthStatus, Option<BootMillis>),
    /// The VM's health is unknown until its health checks have run.
    RunChecks,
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
        Health::Known(HealthStatus::Unhealthy { reason: reason.to_owned() }, again)
    };
    let same = |spell: &ActiveSpell| spell.main_pid == unit.main_pid && spell.restarts == unit.restarts;
    let spell = memory.active.filter(same).filter(|_| unit.state == UnitState::Active);
    let Some(spell) = spell else {
        return not_yet("did not start before the health deadline", None);
    };
    // A task (a VM that runs to completion) does not need to stay up to count as healthy.
    if run.spec.kind == VmKind::Task {
        return Health::Known(HealthStatus::Healthy, None);
    }
    let steady = BootMillis(spell.since.0.saturating_add(policy.active_for_ms));
    if !run.spec.notify && now < steady {
        return not_yet("did not stay up long enough before the health deadline", Some(steady));
    }
    if policy.checks.is_empty() {
        return Health::Known(HealthStatus::Healthy, None);
    }
    match &memory.checks {
        Checks::Passed => Health::Known(HealthStatus::Healthy, None),
        Checks::NotAsked => Health::RunChecks,
        Checks::Failed { at, .. } if now.since(*at) >= PROBE_EVERY_MS => Health::RunChecks,
        Checks::Failed { reason, at } => not_yet(reason, Some(BootMillis(at.0 + PROBE_EVERY_MS))),
    }
}
