//! The agent's in-memory state for each VM, and how observations update it.

use std::collections::BTreeMap;

use blixard_core::fencing::assignment::AssignmentSet;
use blixard_core::host::reconcile::{ActiveSpell, Checks, Started, VmMemory, Work};
use blixard_core::model::{HealthStatus, VmReport};
use blixard_core::ports::units::{ObservedUnit, UnitState};
use blixard_core::time::BootMillis;
use blixard_types::VmId;

/// The state of every VM that is assigned, observed or busy.
pub(crate) type Memories = BTreeMap<VmId, VmMemory>;

/// Applies the result of querying the VMs' systemd units: adopts running units and detects hypervisor restarts.
pub(crate) fn apply_observation(
    memories: &mut Memories,
    units: &BTreeMap<VmId, ObservedUnit>,
    now: BootMillis,
) {
    for (vm, unit) in units {
        let memory = memories.entry(vm.clone()).or_default();
        // A unit that this daemon has started is known before it is observed.
        let is_found = memory.running.is_none() && memory.work == Work::Idle && memory.acknowledged.is_none();
        adopt(memory, unit, now);
        track_restarts(memory, unit, now);
        memory.is_adopted |= is_found && memory.active.is_some();
        memory.last_exit = unit.epoch.zip(unit.last_exit);
    }
    for (vm, memory) in memories.iter_mut() {
        if !units.contains_key(vm) {
            (memory.active, memory.is_adopted, memory.paused) = (None, false, None);
            memory.checks = Checks::NotAsked;
        }
    }
}

fn adopt(memory: &mut VmMemory, unit: &ObservedUnit, now: BootMillis) {
    let Some((epoch, generation)) = unit.epoch.zip(unit.generation) else {
        return;
    };
    let known = |started: &Started| started.epoch == epoch && started.generation == generation;
    if !memory.running.as_ref().is_some_and(known) {
        memory.running = Some(Started { epoch, generation, at: now });
    }
}

fn track_restarts(memory: &mut VmMemory, unit: &ObservedUnit, now: BootMillis) {
    let (main_pid, restarts, is_active) = (unit.main_pid, unit.restarts, unit.state == UnitState::Active);
    let same = |spell: ActiveSpell| (spell.main_pid, spell.restarts) == (main_pid, restarts);
    if is_active && memory.active.is_some_and(same) {
        return;
    }
    // A guest that restarts after it was healthy gets its full health deadline again.
    let relapsed = matches!(memory.checks, Checks::Unhealthy { was_healthy: true, .. });
    if memory.active.is_some() && (relapsed || was_healthy(memory)) {
        memory.running = memory.running.map(|started| Started { at: now, ..started });
    }
    (memory.is_adopted, memory.paused) = (false, None);
    memory.active = is_active.then_some(ActiveSpell { main_pid, restarts, since: now });
    memory.checks = Checks::NotAsked;
}

/// Whether the last report about the VM's current run that the leader acknowledged described it as healthy.
fn was_healthy(memory: &VmMemory) -> bool {
    let said = |started: Started| {
        let report = VmReport::Running { generation: started.generation, health: HealthStatus::Healthy };
        memory.acknowledged.as_ref() == Some(&(started.epoch, report))
    };
    memory.running.is_some_and(said)
}

/// Drops the state of VMs that are not assigned, observed or busy.
pub(crate) fn prune(memories: &mut Memories, granted: &AssignmentSet, units: &BTreeMap<VmId, ObservedUnit>) {
    memories.retain(|vm, memory| memory.is_busy() || units.contains_key(vm) || granted.concerns(vm));
}

#[cfg(test)]
mod tests {
    use blixard_types::{Epoch, GenerationNumber};

    use super::*;

    fn unit(restarts: u32, state: UnitState) -> ObservedUnit {
        ObservedUnit {
            vm: "web".parse().unwrap(),
            epoch: Some(Epoch(1)),
            generation: Some(GenerationNumber(1)),
            state,
            last_exit: None,
            restarts,
            main_pid: Some(100 + restarts),
            environment: BTreeMap::new(),
        }
    }

    fn see(memories: &mut Memories, units: &[ObservedUnit], at: u64) {
        let units = units.iter().map(|unit| (unit.vm.clone(), unit.clone())).collect();
        apply_observation(memories, &units, BootMillis(at));
    }

    #[test]
    fn running_unit_is_adopted_at_first_observation() {
        let mut memories = Memories::new();
        see(&mut memories, &[unit(0, UnitState::Active)], 10);
        see(&mut memories, &[unit(0, UnitState::Active)], 20);
        let memory = &memories[&"web".parse().unwrap()];
        assert_eq!(memory.running.unwrap().at, BootMillis(10));
        assert_eq!(memory.active.unwrap().since, BootMillis(10));
        assert!(memory.is_adopted);
    }

    #[test]
    fn hypervisor_restart_resets_uptime_and_checks() {
        let mut memories = Memories::new();
        see(&mut memories, &[unit(0, UnitState::Active)], 10);
        memories.get_mut(&"web".parse().unwrap()).unwrap().checks = Checks::Passed;
        see(&mut memories, &[unit(1, UnitState::Active)], 20);
        let memory = &memories[&"web".parse().unwrap()];
        assert_eq!(memory.active.unwrap().since, BootMillis(20));
        assert_eq!(memory.checks, Checks::NotAsked);
        assert_eq!(memory.running.unwrap().at, BootMillis(10), "it is still the same start");
        assert!(!memory.is_adopted, "the recorded health is about the earlier process");
    }

    #[test]
    fn health_deadline_restarts_only_after_being_healthy() {
        let mut memories = Memories::new();
        let say = |memories: &mut Memories, health| {
            let report = VmReport::Running { generation: GenerationNumber(1), health };
            memories.get_mut(&"web".parse().unwrap()).unwrap().acknowledged = Some((Epoch(1), report));
        };
        let since = |memories: &Memories| memories[&"web".parse().unwrap()].running.unwrap().at;
        see(&mut memories, &[unit(0, UnitState::Active)], 10);
        say(&mut memories, HealthStatus::Healthy);
        see(&mut memories, &[unit(0, UnitState::Activating)], 500_000);
        see(&mut memories, &[unit(1, UnitState::Active)], 500_100);
        assert_eq!(since(&memories), BootMillis(500_000));
        say(&mut memories, HealthStatus::Pending);
        see(&mut memories, &[unit(2, UnitState::Active)], 600_000);
        assert_eq!(since(&memories), BootMillis(500_000), "it was not healthy in between");
    }

    #[test]
    fn rebooted_unhealthy_guest_gets_full_deadline() {
        let (mut memories, vm): (_, VmId) = (Memories::new(), "web".parse().unwrap());
        see(&mut memories, &[unit(0, UnitState::Active)], 10);
        memories.get_mut(&vm).unwrap().checks =
            Checks::Unhealthy { reason: String::new(), since: BootMillis(20), was_healthy: true };
        see(&mut memories, &[unit(1, UnitState::Active)], 500_000);
        assert_eq!(memories[&vm].running.unwrap().at, BootMillis(500_000));
    }

    #[test]
    fn vanished_unit_stays_started_but_not_active() {
        let mut memories = Memories::new();
        see(&mut memories, &[unit(0, UnitState::Active)], 10);
        see(&mut memories, &[], 20);
        let memory = &memories[&"web".parse().unwrap()];
        assert!(memory.running.is_some() && memory.active.is_none());
    }
}
