//! Expands the VMs of a flake into their replicas.

use std::collections::BTreeMap;

use blixard_types::VmId;
use blixard_types::spec::{Protection, Rollout, Routes};

use crate::deploy::validate::ValidatedVm;

/// The rollout settings that differ from the default, by the name of the VM or group.
#[must_use]
pub fn settings(vms: &[ValidatedVm]) -> BTreeMap<VmId, Rollout> {
    // A VM that has settings here is updated step by step, which its backups and domains must not cause.
    let own =
        |all: &Rollout| Rollout { protection: Protection::default(), routes: Routes::new(), ..all.clone() };
    let all = vms.iter().map(|vm| (&vm.vm, own(&vm.rollout)));
    all.filter(|(_, rollout)| !rollout.is_default()).map(|(id, rollout)| (id.clone(), rollout)).collect()
}

/// The settings for backups and the rollback of data that differ from the default, by the same names.
#[must_use]
pub fn protection(vms: &[ValidatedVm]) -> BTreeMap<VmId, Protection> {
    let protected = vms.iter().filter(|vm| !vm.rollout.protection.is_default());
    protected.map(|vm| (vm.vm.clone(), vm.rollout.protection.clone())).collect()
}

/// The settings of the ports that have any, by the same names.
#[must_use]
pub fn routes(vms: &[ValidatedVm]) -> BTreeMap<VmId, Routes> {
    let routed = vms.iter().filter(|vm| !vm.rollout.routes.is_empty());
    routed.map(|vm| (vm.vm.clone(), vm.rollout.routes.clone())).collect()
}

/// The number of VMs that [`expand`] returns.
#[must_use]
pub fn count(vms: &[ValidatedVm]) -> usize {
    vms.iter().map(|vm| vm.rollout.replicas.unwrap_or(1) as usize).sum()
}

/// Replaces each group with its replicas, in the order of their indexes. Validation has checked that their names fit.
#[must_use]
pub fn expand(vms: Vec<ValidatedVm>) -> Vec<ValidatedVm> {
    let mut expanded = Vec::with_capacity(count(&vms));
    for mut validated in vms {
        // They can be long, and belong to the group.
        validated.rollout.routes.clear();
        match validated.rollout.replicas {
            None => expanded.push(validated),
            Some(replicas) => {
                let ids = (0..replicas).filter_map(|index| validated.vm.replica(index).ok());
                expanded.extend(ids.map(|vm| ValidatedVm { vm, ..validated.clone() }));
            }
        }
    }
    expanded
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{SYSTEM, spec, store_path, vm};
    use blixard_types::spec::DataSettings;

    fn flake() -> Vec<ValidatedVm> {
        let one = |(name, replicas)| ValidatedVm {
            data: DataSettings::default(),
            vm: vm(name),
            drv: store_path("runner.drv"),
            out: store_path(name),
            system: SYSTEM.to_owned(),
            spec: spec(100),
            rollout: Rollout { replicas, ..Rollout::default() },
        };
        [("db", None), ("web", Some(2))].map(one).to_vec()
    }

    #[test]
    fn group_becomes_replicas_of_one_runner() {
        let expanded: Vec<_> = expand(flake()).into_iter().map(|one| (one.vm, one.out)).collect();
        let expected = [("db", "db"), ("web-0", "web"), ("web-1", "web")];
        assert_eq!(expanded, expected.map(|(name, runner)| (vm(name), store_path(runner))));
        assert_eq!(count(&flake()), 3);
    }

    #[test]
    fn default_settings_are_omitted() {
        assert_eq!(settings(&flake()).into_keys().collect::<Vec<_>>(), [vm("web")]);
    }
}
