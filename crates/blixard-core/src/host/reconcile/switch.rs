//! Plans the activation of another generation in a running guest. See docs/design/switching.md.

use blixard_model::{Epoch, GenerationNumber, SwitchOrder};
use serde::{Deserialize, Serialize};

use super::health::Health;
use super::lifecycle::stop;
use super::{Action, Checks, Step, StopCause, VmMemory, report, report_then};
use crate::fencing::assignment::RunIntent;
use crate::host::unit::ENV_BOOT_KEY;
use crate::model::{HealthStatus, VmReport};
use crate::ports::units::{ObservedUnit, UnitState};
use crate::time::BootMillis;

/// Each switch of a unit keeps a closure on the host, and mounts in the guest.
const SWITCHES_MAX: u32 = 64;

/// The latest switch of a unit. The host stores it before it acts, in a file that outlives the daemon.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SwitchRecord {
    /// Replaces the generation with which the unit was started. A hypervisor that restarts boots it.
    pub generation: GenerationNumber,
    /// Counts the unit's switches.
    pub number: u32,
    /// The hypervisor whose guest switches.
    pub main_pid: Option<u32>,
    /// The end of the last image on the switch drive.
    pub drive_bytes: u64,
    pub phase: SwitchPhase,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SwitchPhase {
    Activating,
    Activated,
    /// The activation has failed for this reason.
    Failed(String),
    /// The activation may still run, so no other can follow.
    TimedOut,
    /// The host could not deliver or start it, which says nothing about the generation.
    NeedsRestart,
}

impl VmMemory {
    /// The record, if it is about the guest that runs now.
    fn switch_of(&self, unit: &ObservedUnit) -> Option<&SwitchRecord> {
        self.switch.as_ref().filter(|record| record.main_pid == unit.main_pid)
    }

    /// Records the end of [`Action::Switch`]. The checks begin again, as after a boot.
    pub fn record_switch(&mut self, now: BootMillis) {
        (self.checks, self.checked, self.diagnosis) = (Checks::NotAsked, None, None);
        self.is_adopted = false;
        self.running.iter_mut().for_each(|started| started.at = now);
        self.active.iter_mut().for_each(|spell| spell.since = now);
    }
}

fn restart(epoch: Epoch, unit: &ObservedUnit) -> Step {
    Step::Do(stop(epoch, Some(unit), StopCause::Replaced))
}

/// The servers must know of a switch before it begins, because the guest then leaves the generation that they show.
fn announced(epoch: Epoch, run: &RunIntent, memory: &VmMemory, record: SwitchRecord) -> Step {
    let preparing = VmReport::Preparing { generation: run.generation, last_error: None };
    report_then(memory, epoch, preparing, || {
        Step::Do(Action::Switch { epoch, run: Box::new(run.clone()), record })
    })
}

/// Replaces the unit's generation with one whose closure is on this host.
pub(super) fn or_restart(epoch: Epoch, run: &RunIntent, unit: &ObservedUnit, memory: &VmMemory) -> Step {
    let (number, drive_bytes) = memory.switch.as_ref().map_or((0, 0), |last| (last.number, last.drive_bytes));
    let is_stuck =
        |last: &SwitchRecord| matches!(last.phase, SwitchPhase::TimedOut | SwitchPhase::NeedsRestart);
    let is_allowed =
        |order: &SwitchOrder| order.may_switch && unit.environment.get(ENV_BOOT_KEY) == Some(&order.boot_key);
    let can_switch = run.orders.switch.as_ref().is_some_and(is_allowed)
        && unit.state == UnitState::Active
        && number < SWITCHES_MAX
        && !memory.switch_of(unit).is_some_and(is_stuck);
    if !can_switch {
        return restart(epoch, unit);
    }
    let record = SwitchRecord {
        generation: run.generation,
        number: number + 1,
        main_pid: unit.main_pid,
        drive_bytes,
        phase: SwitchPhase::Activating,
    };
    announced(epoch, run, memory, record)
}

/// The step for a unit that has the wanted generation, unless its health can be reported as usual.
pub(super) fn step(
    epoch: Epoch,
    run: &RunIntent,
    unit: &ObservedUnit,
    memory: &VmMemory,
    health: &Health,
) -> Option<Step> {
    let record = memory.switch.as_ref()?;
    let is_same_guest = memory.switch_of(unit).is_some();
    // No rollback follows if a generation that has been healthy fails. A boot is the way back to it.
    let is_proven = run.orders.switch.as_ref().is_some_and(|order| order.is_proven);
    let failed = |reason: &str| {
        let health = HealthStatus::unhealthy(format!("the switch failed: {reason}"));
        if is_proven {
            restart(epoch, unit)
        } else {
            report(memory, epoch, VmReport::Running { generation: run.generation, health }, None)
        }
    };
    let is_judged = matches!(memory.acknowledged, Some((_, VmReport::Running { .. })))
        || memory.inherited_health().is_some();
    match (&record.phase, health) {
        (SwitchPhase::Activating, _) if is_same_guest => Some(announced(epoch, run, memory, record.clone())),
        // A hypervisor that has started meanwhile may have read either record.
        (SwitchPhase::Activating | SwitchPhase::NeedsRestart, _) => Some(restart(epoch, unit)),
        _ if !is_same_guest => None,
        (SwitchPhase::Failed(reason), _) => Some(failed(reason)),
        (SwitchPhase::TimedOut, _) => Some(failed("it did not finish before the health deadline")),
        _ if is_judged || memory.paused.is_some() => None,
        // A report would take the VM's traffic away.
        (_, Health::Known(HealthStatus::Pending, again)) => Some(Step::Wait(*again)),
        (_, Health::Known(HealthStatus::Unhealthy { .. }, _)) if is_proven => Some(restart(epoch, unit)),
        _ => None,
    }
}
