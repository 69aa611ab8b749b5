//! Which generations a running guest can activate without a reboot. See docs/design/switching.md.

use std::collections::BTreeSet;

use blixard_model::{Definition, GenerationNumber, Sha256Hash, SwitchOrder, VmId};

use super::in_place::guest_view;
use crate::model::{ClusterState, Feature, HealthStatus, Phase, Run, Vm};

/// The keys of a spec that only a restart can change.
pub(crate) fn boot_view(spec: &Definition) -> Definition {
    let mut view = guest_view(spec);
    if spec.switches() {
        view.ports.clear();
    }
    view
}

impl ClusterState {
    fn switching_spec(&self, vm: &Vm, number: GenerationNumber) -> Option<&Definition> {
        self.generation_spec(vm, number).filter(|spec| spec.switches() && self.has(Feature::Switch))
    }

    fn boot_key(&self, vm: &Vm, number: GenerationNumber) -> Option<Sha256Hash> {
        let digest = boot_view(self.switching_spec(vm, number)?).to_legacy().digest();
        Some(Sha256Hash::of(format!("{digest} {}", vm.generations.get(&number)?.secrets_at.0).as_bytes()))
    }

    fn rolls_data_back(&self, id: &VmId) -> bool {
        self.data.protected.get(id).is_some_and(|protected| protected.settings.rollback_data)
    }

    /// Whether the VM's host may decide on a switch. That includes the case that a generation is no longer known.
    pub(crate) fn may_switch(&self, vm: &Vm, goal: GenerationNumber) -> bool {
        let Some(running) = vm.run.generation() else { return false };
        let known = [running, goal].into_iter().filter(|number| vm.generations.contains_key(number));
        let keys: BTreeSet<_> = known.map(|number| self.boot_key(vm, number)).collect();
        keys.len() == 1 && !keys.contains(&None)
    }

    /// Whether the VM's guest is expected to reach this generation by a switch.
    pub(crate) fn switches_to(&self, id: &VmId, vm: &Vm, goal: GenerationNumber) -> bool {
        matches!(vm.run, Run::Placed { phase: Phase::Running { generation, ref health }, .. }
            if (generation != goal || vm.is_switching()) && *health != HealthStatus::Pending)
            && vm.should_keep_placement()
            && self.may_switch(vm, goal)
            && !self.rolls_data_back(id)
    }

    /// Whether the VM keeps its traffic during a switch, also back from a failed one, because no replica is sure to serve meanwhile.
    pub(crate) fn serves_during_switch(&self, id: &VmId, vm: &Vm, goal: GenerationNumber) -> bool {
        let settings = self.rollouts.settings.get(self.workload_of(id));
        self.switches_to(id, vm, goal)
            && settings.is_none_or(|settings| settings.replicas <= Some(settings.max_parallel))
    }

    /// Why a VM with the strategy restarts for this generation.
    pub(crate) fn restart_reason(&self, id: &VmId, vm: &Vm, goal: GenerationNumber) -> Option<String> {
        let new = boot_view(self.switching_spec(vm, goal)?);
        let Some(old) = self.switching_spec(vm, vm.run.generation()?).map(boot_view) else {
            return Some("the guest has booted without the strategy `switch`".to_owned());
        };
        let old_parts = &old.runner.boot_parts;
        let mut new_parts = new.runner.boot_parts.clone();
        new_parts.retain(|name, hash| old_parts.get(name) != Some(hash));
        let parts: Vec<_> = new_parts.keys().map(|name| name.replace('-', " ")).collect();
        let changed = match parts.split_last() {
            Some((last, others @ [_, ..])) => format!("the {} and the {last} change", others.join(", the ")),
            _ => format!("the {} changes", parts.concat()),
        };
        let reasons = [
            (old.forced_restarts != new.forced_restarts, "`--restart` was given"),
            (!parts.is_empty(), &changed),
            (old != new, "a setting of the VM changes"),
            (!self.may_switch(vm, goal), "a secret changes"),
            (self.rolls_data_back(id), "`update.rollbackData` takes a snapshot of the stopped guest"),
            (!vm.should_keep_placement(), "the VM must be placed again"),
            (true, "the guest has not finished booting"),
        ];
        reasons.into_iter().find(|(applies, _)| *applies).map(|(_, reason)| reason.to_owned())
    }

    /// Tells the VM's host whether it may switch to the target generation.
    pub(crate) fn switch_order(&self, id: &VmId, vm: &Vm) -> Option<SwitchOrder> {
        let boot_key = self.boot_key(vm, vm.target)?.to_string();
        // A guest that still boots cannot switch.
        let is_booted = matches!(&vm.run, Run::Placed { phase: Phase::Running { health, .. }, .. } if *health != HealthStatus::Pending);
        Some(SwitchOrder {
            boot_key,
            may_switch: is_booted && !self.rolls_data_back(id),
            is_proven: vm.target_generation()?.was_healthy(),
        })
    }

    /// The number of uses of `deploy --restart`, for the next generation of a VM or group.
    pub fn forced_restarts(&self, workload: &VmId, forces_another: bool) -> u64 {
        let specs = self.members_of(workload).into_iter().filter_map(|(_, vm)| self.target_spec(vm));
        let count = specs.map(|spec| spec.forced_restarts).max();
        count.map_or(0, |count| count.saturating_add(forces_another.into()))
    }
}
