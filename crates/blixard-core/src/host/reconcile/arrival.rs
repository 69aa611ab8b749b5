//! Plans for a guest that moves to this host live: its hypervisor waits in a reserved epoch, until a grant assigns that
//! epoch (lease rule R17).

use blixard_model::Epoch;
use blixard_model::lease_watchdog::ENV_RESERVED;

use super::{Action, Checks, Ended, Started, Step, StopCause, VmMemory, report};
use crate::fencing::assignment::RunIntent;
use crate::model::VmReport;
use crate::ports::units::{ObservedUnit, UnitState};
use crate::time::BootMillis;

/// Whether the unit's hypervisor may not be executing its guest yet. This daemon activates each of its processes once.
pub fn awaits_activation(unit: &ObservedUnit, memory: &VmMemory) -> bool {
    unit.environment.contains_key(ENV_RESERVED) && !memory.is_activated
}

pub(super) fn step(epoch: Epoch, run: &RunIntent, unit: Option<&ObservedUnit>, memory: &VmMemory) -> Step {
    let generation = run.generation;
    let run = || Box::new(run.clone());
    let failed = |reason: String| Step::end(Ended::failed(epoch, generation, reason));
    match unit {
        None if memory.has_started(epoch, generation) => failed("it has exited".to_owned()),
        None if memory.lacking == Some((epoch, generation)) => Step::Do(Action::Fetch { epoch, run: run() }),
        None => Step::Do(Action::Receive { epoch, run: run() }),
        Some(unit) if unit.epoch != Some(epoch) => Step::Do(Action::Stop(StopCause::Replaced)),
        // Another process would not have what the first one has received.
        Some(unit) if unit.restarts > 0 || unit.last_exit.is_some() || !unit.is_up() => {
            failed(unit.last_exit.map_or_else(|| "it has exited".to_owned(), |exit| exit.to_string()))
        }
        Some(unit) if unit.state == UnitState::Active => {
            report(memory, epoch, VmReport::Starting { generation }, None)
        }
        Some(_) => Step::Wait(None),
    }
}

impl VmMemory {
    /// Records the end of [`Action::Activate`]. A guest that has resumed here keeps its health until its checks disagree.
    pub fn record_activation(&mut self, has_resumed: bool, now: BootMillis) {
        self.is_activated = true;
        if has_resumed {
            self.running = self.running.map(|started| Started { at: now, ..started });
            (self.is_adopted, self.recorded, self.checks) = (true, None, Checks::NotAsked);
        }
    }
}
