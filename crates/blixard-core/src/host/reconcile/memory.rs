//! What a host's daemon remembers about a VM, and how an observation of its unit updates that.

use std::collections::BTreeSet;

use blixard_model::definition::Health;
use blixard_model::{Epoch, GenerationNumber, VolumeName};

use super::health::has_checks;
use super::{Checks, Ended, Monitor, Prefetch, ReportedDiagnosis, Work};
use crate::fencing::assignment::RunIntent;
use crate::model::{Diagnosis, HealthStatus, VmReport};
use crate::ports::hypervisor::Pause;
use crate::ports::units::{ObservedUnit, UnitState};
use crate::time::BootMillis;
use crate::vm::state::exit::ProcessExit;

/// What a host's daemon remembers about one VM. This is lost when the daemon exits, and never causes a VM to start.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct VmMemory {
    /// The operation that the host is currently performing on the VM.
    pub work: Work,
    /// The VM instance that this daemon started, or found running when it started.
    pub running: Option<Started>,
    /// How the VM's run on this host ended. Set once no process is left.
    pub ended: Option<Ended>,
    /// The last observed exit of the hypervisor. systemd unloads a service that has used up its restarts, so the status
    /// is only visible while a restart is pending.
    pub last_exit: Option<(Epoch, ProcessExit)>,
    /// The period since which the VM's hypervisor has run without interruption.
    pub active: Option<ActiveSpell>,
    /// The verdict of the VM's health checks.
    pub checks: Checks,
    /// The settings with which the checks were last started.
    pub checked: Option<Health>,
    /// Whether the checks pass regardless of the guest's state, because it has only ports to check.
    pub checks_only_ports: bool,
    /// The diagnosis that the checks have made. `None` before their first round.
    pub diagnosis: Option<Diagnosis>,
    pub reported_diagnosis: ReportedDiagnosis,
    /// The epoch in which the VM was killed when the host's lease expired.
    pub fenced: Option<Epoch>,
    /// The VM's last epoch, once its files have been deleted.
    pub discarded: Option<Epoch>,
    /// The VM's volumes that this daemon has deleted, each with the epoch in which it was created.
    pub deleted: BTreeSet<(VolumeName, Epoch)>,
    /// The VM's epoch and generation whose closure was missing from the Nix store when the host tried to start it.
    pub lacking: Option<(Epoch, GenerationNumber)>,
    /// Progress in prefetching the generation that will replace the running one.
    pub prefetch: Option<Prefetch>,
    /// The newest status report about the VM that the servers have accepted.
    pub acknowledged: Option<(Epoch, VmReport)>,
    /// The last report of an earlier daemon, according to the leader.
    pub recorded: Option<(Epoch, VmReport)>,
    /// Whether the hypervisor has been running since before this daemon started.
    pub is_adopted: bool,
    /// Whether this daemon has activated the hypervisor of a unit that was started for a reserved epoch.
    pub is_activated: bool,
    /// Why the hypervisor has paused the guest.
    pub paused: Option<Pause>,
    /// Read with each observation of the unit.
    pub switch: Option<super::SwitchRecord>,
}

impl VmMemory {
    /// The health that the cluster has recorded for an adopted hypervisor. It holds until this daemon's checks disagree.
    pub fn inherited_health(&self) -> Option<&HealthStatus> {
        let started = self.running?;
        let (epoch, VmReport::Running { generation, health }) = self.recorded.as_ref()? else { return None };
        (self.is_adopted && *epoch == started.epoch && *generation == started.generation).then_some(health)
    }

    /// Whether the hypervisor is adopted, and the leader has sent no health for it.
    pub(super) fn lacks_record(&self) -> bool {
        self.is_adopted && self.inherited_health().is_none()
    }

    /// Whether the checks that run are those of a generation that was replaced in place.
    pub(super) fn runs_other_checks(&self, run: &RunIntent) -> bool {
        let policy = run.health();
        self.checked.as_ref().is_some_and(|old| (&old.checks, &old.units) != (&policy.checks, &policy.units))
    }

    /// Whether the guest was healthy on the generation that `run` replaces in place, and not yet on `run`.
    pub(super) fn is_unproven(&self, run: &RunIntent) -> bool {
        matches!(
            self.acknowledged,
            Some((_, VmReport::Running { generation, health: HealthStatus::Healthy })) if generation != run.generation
        ) && run.continues.is_some()
    }

    /// The state in which the VM's health checks begin.
    pub fn first_monitor(&self, now: BootMillis) -> Monitor {
        if self.lacks_record() || self.checked.is_some() {
            Monitor::without_record()
        } else {
            Monitor::after(self.inherited_health(), now)
        }
    }

    /// Whether the guest is healthy already when its checks start: it was adopted, or has received other checks in place.
    pub(crate) fn has_passed_gate(&self, run: &RunIntent) -> bool {
        let is_same_guest = self.checked.is_some() || !has_checks(run);
        let is_new = run.expectations.as_ref().is_some_and(|expected| !expected.is_proven);
        self.lacks_record() && !is_new
            || self.inherited_health() == Some(&HealthStatus::Healthy)
            || is_same_guest && self.was_reported_healthy()
    }

    /// Records the settings with which the checks have started.
    pub fn record_checks(&mut self, run: &RunIntent) {
        self.checked = Some(run.health());
        self.checks_only_ports = !has_checks(run);
    }

    /// Whether the host is performing an operation on the VM, or prefetching a closure for it.
    pub fn is_busy(&self) -> bool {
        self.work != Work::Idle || self.prefetch.as_ref().is_some_and(Prefetch::is_under_way)
    }

    /// Applies an observation of the VM's unit: adopts a running unit, and detects restarts of the hypervisor.
    pub fn observe(&mut self, unit: Option<&ObservedUnit>, now: BootMillis) {
        let Some(unit) = unit else {
            self.switch = None;
            return self.forget_hypervisor();
        };
        // A unit that this daemon has started is known before it is observed.
        let is_found = self.running.is_none() && self.work == Work::Idle && self.acknowledged.is_none();
        if let Some((epoch, generation)) = unit.epoch.zip(unit.generation)
            && !self.has_started(epoch, generation)
        {
            self.running = Some(Started { epoch, generation, at: now });
        }
        self.track_restarts(unit, now);
        self.is_adopted |= is_found && self.active.is_some();
        self.last_exit = unit.epoch.zip(unit.last_exit);
    }

    /// Whether this daemon has started or adopted this generation in this epoch, and has not stopped it.
    pub(super) fn has_started(&self, epoch: Epoch, generation: GenerationNumber) -> bool {
        self.running.is_some_and(|started| started.epoch == epoch && started.generation == generation)
    }

    fn track_restarts(&mut self, unit: &ObservedUnit, now: BootMillis) {
        let ObservedUnit { main_pid, restarts, .. } = *unit;
        let is_active = unit.state == UnitState::Active;
        if is_active
            && self.active.is_some_and(|spell| spell.main_pid == main_pid && spell.restarts == restarts)
        {
            return;
        }
        // A guest that restarts after it was healthy gets its full health deadline again.
        let relapsed = matches!(self.checks, Checks::Unhealthy { was_healthy: true, .. });
        if self.active.is_some() && (relapsed || self.was_reported_healthy()) {
            self.running = self.running.map(|started| Started { at: now, ..started });
        }
        self.forget_hypervisor();
        self.active = is_active.then_some(ActiveSpell { main_pid, restarts, since: now });
    }

    /// Forgets everything that was true only of the hypervisor's last process.
    fn forget_hypervisor(&mut self) {
        self.active = None;
        (self.is_adopted, self.is_activated) = (false, false);
        self.paused = None;
        self.diagnosis = None;
        (self.checks, self.checked) = (Checks::NotAsked, None);
    }

    /// Whether the last acknowledged report about the current run described it as healthy.
    fn was_reported_healthy(&self) -> bool {
        self.running.is_some_and(|started| {
            matches!(
                self.acknowledged,
                Some((epoch, VmReport::Running { health: HealthStatus::Healthy, .. }))
                    if epoch == started.epoch
            )
        })
    }
}

impl AsRef<Self> for VmMemory {
    fn as_ref(&self) -> &Self {
        self
    }
}

/// Which generation of a VM was started, and for which epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Started {
    pub epoch: Epoch,
    pub generation: GenerationNumber,
    /// When this daemon started the VM, or found it running.
    pub at: BootMillis,
}

/// A period in which a hypervisor ran without interruption.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ActiveSpell {
    pub main_pid: Option<u32>,
    /// How often systemd has restarted the VM's unit.
    pub restarts: u32,
    /// When the hypervisor was first seen running since its last restart.
    pub since: BootMillis,
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::fixture::{observed_unit, running};

    fn unit(restarts: u32, state: UnitState) -> ObservedUnit {
        ObservedUnit { restarts, main_pid: Some(100 + restarts), ..observed_unit(1, 1, state) }
    }

    /// The memory after the first observation of a running unit, at 10.
    fn adopted() -> VmMemory {
        let mut memory = VmMemory::default();
        memory.observe(Some(&unit(0, UnitState::Active)), BootMillis(10));
        memory
    }

    #[test]
    fn running_unit_is_adopted_at_first_observation() {
        let mut memory = adopted();
        memory.observe(Some(&unit(0, UnitState::Active)), BootMillis(20));
        assert_eq!(memory.running.unwrap().at, BootMillis(10));
        assert_eq!(memory.active.unwrap().since, BootMillis(10));
        assert!(memory.is_adopted);
    }

    #[test]
    fn hypervisor_restart_resets_uptime_and_checks() {
        let mut memory = adopted();
        memory.checks = Checks::Passed;
        memory.observe(Some(&unit(1, UnitState::Active)), BootMillis(20));
        assert_eq!(memory.active.unwrap().since, BootMillis(20));
        assert_eq!(memory.checks, Checks::NotAsked);
        assert_eq!(memory.running.unwrap().at, BootMillis(10), "it is still the same start");
        assert!(!memory.is_adopted, "the recorded health is about the earlier process");
    }

    #[test]
    fn health_deadline_restarts_only_after_being_healthy() {
        let mut memory = adopted();
        let acknowledge =
            |memory: &mut VmMemory, health| memory.acknowledged = Some((Epoch(1), running(1, health)));
        let since = |memory: &VmMemory| memory.running.unwrap().at;
        acknowledge(&mut memory, HealthStatus::Healthy);
        memory.observe(Some(&unit(0, UnitState::Activating)), BootMillis(500_000));
        memory.observe(Some(&unit(1, UnitState::Active)), BootMillis(500_100));
        assert_eq!(since(&memory), BootMillis(500_000));
        acknowledge(&mut memory, HealthStatus::Pending);
        memory.observe(Some(&unit(2, UnitState::Active)), BootMillis(600_000));
        assert_eq!(since(&memory), BootMillis(500_000), "it was not healthy in between");
    }

    #[test]
    fn rebooted_unhealthy_guest_gets_full_deadline() {
        let mut memory = adopted();
        memory.checks = Checks::Unhealthy { reason: String::new(), since: BootMillis(20), was_healthy: true };
        memory.observe(Some(&unit(1, UnitState::Active)), BootMillis(500_000));
        assert_eq!(memory.running.unwrap().at, BootMillis(500_000));
    }

    #[test]
    fn vanished_unit_stays_started_but_not_active() {
        let mut memory = adopted();
        memory.observe(None, BootMillis(20));
        assert!(memory.running.is_some() && memory.active.is_none());
    }
}
