//! Tracks which systemd units the agent must observe again.
//!
//! A VM is planned only after it was observed following its last action. All units are observed at startup and when
//! change events were lost. Otherwise only changed units are, so that one start does not cost a query per VM.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use blixard_core::host::reconcile::{SwitchRecord, Work, awaits_activation};
use blixard_core::ports::units::{ObservedUnit, UnitChange};
use blixard_model::{VmId, chain};

use super::{Agent, RETRY_DELAY};
use crate::resource::switch;

/// Tracks the pending and running queries of the VMs' systemd units.
#[derive(Debug, Default)]
pub(super) struct Observation {
    /// Whether any VM's systemd unit may have changed since the last query began.
    all: bool,
    /// The VMs whose systemd units may have changed since they were last queried.
    changed: BTreeSet<VmId>,
    /// Whether a valid query of the systemd units has completed.
    pub(super) is_valid: bool,
    /// Whether the running query of the systemd units began too early, so that its result must be discarded.
    began_too_early: bool,
    /// VMs whose action finished before the running query of the systemd units began.
    releasing: BTreeSet<VmId>,
    /// VMs whose action finished after the running query of the systemd units began.
    finished: BTreeSet<VmId>,
    /// VMs whose units are being started or stopped. A start changes a unit about ten times, so the unit is queried
    /// only after the action ends.
    acting: BTreeSet<VmId>,
}

/// Which VMs' systemd units a query covers.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Scope {
    All,
    Of(BTreeSet<VmId>),
}

/// The result of querying the VMs' systemd units.
#[derive(Debug)]
pub(super) struct Observed {
    scope: Scope,
    units: Result<(Vec<ObservedUnit>, BTreeMap<VmId, SwitchRecord>), String>,
}

impl Observation {
    /// Creates the initial state, in which all systemd units must be queried.
    pub(super) fn due() -> Self {
        Self { all: true, ..Self::default() }
    }

    /// Records that a systemd unit may have changed and must be queried again.
    pub(super) fn note(&mut self, change: UnitChange) {
        match change {
            UnitChange::Unit(vm) if self.acting.contains(&vm) => {}
            UnitChange::Unit(vm) => drop(self.changed.insert(vm)),
            UnitChange::Any => self.all = true,
        }
    }

    /// Requests a query of all VMs' systemd units.
    pub(super) fn observe_all(&mut self) {
        self.all = true;
    }

    /// Invalidates all queries of systemd units that have begun so far.
    pub(super) fn invalidate(&mut self) {
        self.all = true;
        self.is_valid = false;
        self.began_too_early = true;
    }

    /// Records that a VM's unit is being started or stopped.
    pub(super) fn begin_action(&mut self, vm: VmId) {
        self.acting.insert(vm);
    }

    /// Whether any unit is being started or stopped.
    pub(super) fn is_acting(&self) -> bool {
        !self.acting.is_empty()
    }

    /// Records that an action on a VM has finished. The VM can be planned again once its systemd unit has been queried.
    pub(super) fn finish(&mut self, vm: VmId) {
        self.acting.remove(&vm);
        self.changed.insert(vm.clone());
        self.finished.insert(vm);
    }

    /// Begins the next query of the VMs' systemd units, if one is due, and returns which VMs it covers.
    fn begin(&mut self) -> Option<Scope> {
        if !self.all && self.changed.is_empty() {
            return None;
        }
        let changed = std::mem::take(&mut self.changed);
        self.releasing.append(&mut self.finished);
        self.began_too_early = false;
        Some(if std::mem::take(&mut self.all) { Scope::All } else { Scope::Of(changed) })
    }
}

impl Agent {
    /// Begins a query of the VMs' systemd units if one is due and none is running.
    pub(super) fn observe(&mut self) {
        self.observe_after(Duration::ZERO);
    }

    fn observe_after(&mut self, pause: Duration) {
        if !self.observing.is_empty() {
            return;
        }
        let Some(scope) = self.observation.begin() else { return };
        let host = self.host.clone();
        self.observing.spawn(async move {
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
            let units = async {
                let units = match scope.clone() {
                    Scope::All => host.units.observe().await,
                    Scope::Of(vms) => host.units.observe_vms(vms).await,
                };
                let mut units = units.map_err(|error| chain(&error))?;
                let switches = switch::observe(&host, &mut units).await.map_err(|error| chain(&error))?;
                Ok((units, switches))
            }
            .await;
            Observed { scope, units }
        });
    }

    pub(super) fn on_observed(&mut self, observed: Option<Observed>) {
        match observed {
            Some(Observed { scope, units: Ok((units, mut switches)) }) => {
                match scope {
                    Scope::All => self.units.clear(),
                    Scope::Of(vms) => self.units.retain(|vm, _| !vms.contains(vm)),
                }
                for unit in units {
                    self.slot(&unit.vm).memory.switch = switches.remove(&unit.vm);
                    self.units.insert(unit.vm.clone(), unit);
                }
                let now = self.host.clock.boot();
                for (vm, slot) in &mut self.slots {
                    // The unit may be from before the action. A stopped one would count as started, and then as exited.
                    if !self.observation.finished.contains(vm) {
                        slot.memory.observe(self.units.get(vm), now);
                    }
                }
                self.end_obsolete_checks();
                self.connect_guests();
                self.observation.is_valid |= !self.observation.began_too_early;
                for vm in std::mem::take(&mut self.observation.releasing) {
                    let slot = self.slot(&vm);
                    slot.memory.work = Work::Idle;
                    slot.is_leaseless = false;
                }
                self.end_units_of_earlier_leases();
            }
            Some(Observed { units: Err(error), .. }) => {
                tracing::warn!(error, "cannot observe units; retrying");
                self.observe_later();
            }
            None => self.observe_later(),
        }
    }

    /// The agent of a guest that is still arriving would miss that its connection is a new one.
    fn connect_guests(&self) {
        let arrives = |(vm, unit): &(&VmId, &ObservedUnit)| {
            self.slots.get(*vm).is_some_and(|slot| awaits_activation(unit, &slot.memory))
        };
        if !self.units.iter().any(|entry| arrives(&entry)) {
            return self.host.guests.sync(&self.units);
        }
        let arrived = self.units.iter().filter(|entry| !arrives(entry));
        self.host.guests.sync(&arrived.map(|(vm, unit)| (vm.clone(), unit.clone())).collect());
    }

    fn observe_later(&mut self) {
        self.observation.observe_all();
        self.observe_after(RETRY_DELAY);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::execute::Outcome;
    use crate::fixture::{active_unit, idle_host};

    fn vm(name: &str) -> VmId {
        name.parse().unwrap()
    }

    #[test]
    fn only_changed_units_are_observed_unless_events_lost() {
        let mut observation = Observation::due();
        assert_eq!(observation.begin(), Some(Scope::All), "the first observation is full");
        assert_eq!(observation.begin(), None);
        observation.note(UnitChange::Unit(vm("a")));
        observation.finish(vm("b"));
        assert_eq!(observation.begin(), Some(Scope::Of([vm("a"), vm("b")].into())));
        assert_eq!(observation.releasing, [vm("b")].into());
        observation.note(UnitChange::Unit(vm("a")));
        observation.note(UnitChange::Any);
        assert_eq!(observation.begin(), Some(Scope::All));
        assert_eq!(observation.begin(), None, "the full observation covered the change");
    }

    #[test]
    fn starting_unit_is_observed_when_start_ends() {
        let mut observation = Observation::due();
        observation.begin();
        observation.begin_action(vm("a"));
        for name in ["a", "b"] {
            observation.note(UnitChange::Unit(vm(name)));
        }
        assert_eq!(observation.begin(), Some(Scope::Of([vm("b")].into())));
        observation.finish(vm("a"));
        assert_eq!(observation.begin(), Some(Scope::Of([vm("a")].into())));
        observation.note(UnitChange::Unit(vm("a")));
        assert_eq!(observation.begin(), Some(Scope::Of([vm("a")].into())), "later changes count again");
    }

    #[tokio::test]
    async fn query_of_another_vm_does_not_revive_a_stopped_one() {
        let dir = tempfile::tempdir().unwrap();
        let mut agent = Agent::new(idle_host(dir.path()), Arc::default());
        let observed = |scope, units| Some(Observed { scope, units: Ok((units, BTreeMap::new())) });
        agent.on_observed(observed(Scope::All, vec![active_unit("a")]));
        assert!(agent.slot(&vm("a")).memory.running.is_some());

        agent.on_outcomes(Ok((vm("a"), Outcome::Stopped)));
        agent.on_observed(observed(Scope::Of([vm("b")].into()), Vec::new()));
        assert_eq!(agent.slot(&vm("a")).memory.running, None);
    }

    #[test]
    fn invalidation_discards_running_observation() {
        let mut observation = Observation::due();
        observation.begin();
        observation.invalidate();
        assert!(observation.began_too_early, "the running observation is invalid");
        assert_eq!(observation.begin(), Some(Scope::All));
        assert!(!observation.began_too_early);
    }

    #[test]
    fn failed_observation_triggers_full_observation() {
        let mut observation = Observation::due();
        observation.begin();
        observation.finish(vm("a"));
        observation.begin();
        observation.finish(vm("b"));
        observation.observe_all();
        assert_eq!(observation.begin(), Some(Scope::All));
        assert_eq!(observation.releasing, [vm("a"), vm("b")].into());
        assert_eq!(observation.begin(), None, "a full observation is running");
    }
}
