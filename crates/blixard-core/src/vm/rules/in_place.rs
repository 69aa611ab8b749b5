//! Generations that replace one another without a restart, because the guest cannot see their difference.

use std::collections::BTreeMap;

use blixard_model::definition::{Health, Placement, Update, VmKind};
use blixard_model::{Definition, GenerationNumber, VmId};

use crate::model::{ClusterState, Feature, HealthStatus, Phase, Run, Step, Vm};

/// A service's spec without the keys that only the cluster uses. modules/guest/default.nix keeps the same keys out of
/// the runner.
pub(crate) fn guest_view(spec: &Definition) -> Definition {
    let mut spec = spec.clone();
    if spec.kind == VmKind::Service {
        spec.clear_labels();
        spec.live_migration = false;
        // It decides whether the unit depends on the lease.
        spec.placement = Placement { on_partition: spec.placement.on_partition, ..Placement::default() };
        spec.health = Health::default();
        spec.update = Update { strategy: spec.update.strategy, ..Update::default() };
        spec.ports.values_mut().for_each(|port| port.publish = None);
        spec.network.iter_mut().for_each(|network| network.allow_from.clear());
    }
    spec
}

pub(crate) fn guest_sees_same(first: &Definition, second: &Definition) -> bool {
    first == second || guest_view(first) == guest_view(second)
}

impl ClusterState {
    /// The specs of two generations, if a guest that runs one also runs the other.
    fn in_place_specs(
        &self,
        vm: &Vm,
        first: GenerationNumber,
        second: GenerationNumber,
    ) -> Option<[&Definition; 2]> {
        let first = vm.generations.get(&first)?;
        let second = vm.generations.get(&second)?;
        let specs = [self.specs.get(&first.spec)?, self.specs.get(&second.spec)?];
        let is_alike = self.has(Feature::InPlaceUpdates)
            && (&first.closure, first.secrets_at) == (&second.closure, second.secrets_at)
            && specs[0].kind == VmKind::Service
            && guest_sees_same(specs[0], specs[1]);
        is_alike.then_some(specs)
    }

    /// Whether the VM's running guest can become this generation.
    pub(crate) fn can_adopt(&self, vm: &Vm, goal: GenerationNumber) -> bool {
        let Run::Placed {
            node,
            phase: Phase::Running { generation, .. } | Phase::Starting { generation },
            ..
        } = vm.run
        else {
            return false;
        };
        let is_running = matches!(vm.run, Run::Placed { phase: Phase::Running { .. }, .. });
        let session = self.host_session(node);
        generation != goal
            && session.is_some_and(|session| session.facts.machine_version.has(Feature::InPlaceUpdates))
            && (self.is_same_guest(vm, generation, goal)
                || is_running && self.in_place_specs(vm, generation, goal).is_some())
    }

    /// Whether the VM reaches this generation without a restart or a move.
    pub(crate) fn updates_in_place(&self, id: &VmId, vm: &Vm, goal: GenerationNumber) -> bool {
        let Some(generation) = vm.generations.get(&goal) else { return false };
        let Some(spec) = self.specs.get(&generation.spec) else { return false };
        self.can_adopt(vm, goal) && self.stays(&BTreeMap::from([(id, spec)]), id, &generation.system, spec)
    }

    /// The generation with which the VM's unit was started, if that unit may go on as the target generation.
    pub(crate) fn continued_generation(&self, vm: &Vm) -> Option<GenerationNumber> {
        let running = vm.run.generation()?;
        if running == vm.target {
            vm.booted
        } else {
            self.can_adopt(vm, vm.target).then(|| vm.booted.unwrap_or(running))
        }
    }

    /// Whether the VM is healthy on its target generation, or on one that it is about to exchange for that in place.
    pub fn is_up(&self, vm: &Vm) -> bool {
        let is_healthy =
            matches!(vm.run, Run::Placed { phase: Phase::Running { health: HealthStatus::Healthy, .. }, .. });
        self.runs_healthy(vm)
            || is_healthy
                && !vm.is_switching()
                && vm.should_keep_placement()
                && !self.is_offline(vm)
                && self.can_adopt(vm, vm.target)
    }

    /// Whether a step changes neither the guest nor its checks, so that watching its health would prove nothing.
    pub(crate) fn is_cosmetic(&self, id: &VmId, step: &Step) -> bool {
        let Some((vm, previous)) = self.vms.get(id).zip(step.before) else { return step.is_settings_only };
        let has_same_options = self.check_options(vm, previous) == self.check_options(vm, step.after);
        let specs = self.in_place_specs(vm, previous, step.after);
        step.is_settings_only
            || has_same_options
                && specs.is_some_and(|[before, after]| before != after && before.health == after.health)
    }
}
