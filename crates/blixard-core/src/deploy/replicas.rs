//! Expands the VMs of a flake into their replicas.

use std::collections::BTreeMap;

use blixard_model::VmId;
use blixard_model::settings::{DataSettings, Protection, Rollout, Routes};

use crate::deploy::validate::ValidatedVm;
use crate::model::command::{DeployData, DeployRollout};

/// The rollout settings that differ from the default, by the name of the VM or group.
pub fn settings(vms: &[ValidatedVm]) -> BTreeMap<VmId, Rollout> {
    // A VM that has settings here is updated step by step, which its backups and domains must not cause.
    let all = vms.iter().map(|vm| {
        let rollout = vm.definition.rollout();
        (vm.vm.clone(), Rollout { protection: Protection::default(), routes: Routes::new(), ..rollout })
    });
    all.filter(|(_, rollout)| !rollout.is_default()).collect()
}

/// The settings for backups and the rollback of data that differ from the default, by the same names.
pub fn protection(vms: &[ValidatedVm]) -> BTreeMap<VmId, Protection> {
    let all = vms.iter().map(|vm| (vm.vm.clone(), vm.definition.protection()));
    all.filter(|(_, protection)| !protection.is_default()).collect()
}

/// The settings of the ports that have any, by the same names.
pub fn routes(vms: &[ValidatedVm]) -> BTreeMap<VmId, Routes> {
    let all = vms.iter().map(|vm| (vm.vm.clone(), vm.definition.routes()));
    all.filter(|(_, routes)| !routes.is_empty()).collect()
}

/// The remaining settings that differ from the default, by the same names.
pub fn data_settings(vms: &[ValidatedVm]) -> BTreeMap<VmId, DataSettings> {
    let all = vms.iter().map(|vm| (vm.vm.clone(), vm.definition.data_settings()));
    all.filter(|(_, settings)| !settings.is_default()).collect()
}

/// Everything that a deployment stores about these VMs and groups beside their specs.
pub fn rollout(vms: &[ValidatedVm]) -> DeployRollout {
    DeployRollout {
        settings: settings(vms),
        protection: protection(vms),
        routes: routes(vms),
        guarded_paths: vms
            .iter()
            .map(|vm| (vm.vm.clone(), vm.definition.guarded_paths()))
            .filter(|(_, ports)| !ports.is_empty())
            .collect(),
        check_options: vms
            .iter()
            .map(|vm| (vm.vm.clone(), vm.definition.health.check_options()))
            .filter(|(_, options)| !options.is_empty())
            .collect(),
        data: Box::new(DeployData { settings: data_settings(vms), ..DeployData::default() }),
        ..DeployRollout::default()
    }
}

/// The number of VMs that [`expand`] returns.
pub fn count(vms: &[ValidatedVm]) -> usize {
    vms.iter().map(|vm| vm.definition.replicas.unwrap_or(1) as usize).sum()
}

/// The VM's own ID, or those of a group's replicas in the order of their indexes. Validation has checked that they fit.
pub fn member_ids(validated: &ValidatedVm) -> Vec<VmId> {
    match validated.definition.replicas {
        None => vec![validated.vm.clone()],
        Some(replicas) => (0..replicas).filter_map(|index| validated.vm.replica(index).ok()).collect(),
    }
}

/// Replaces each group with its replicas.
pub fn expand(vms: Vec<ValidatedVm>) -> Vec<ValidatedVm> {
    let members = |validated: ValidatedVm| {
        member_ids(&validated).into_iter().map(move |vm| ValidatedVm { vm, ..validated.clone() })
    };
    vms.into_iter().flat_map(members).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{SYSTEM, spec, store_path, vm};

    fn flake() -> Vec<ValidatedVm> {
        let one = |(name, replicas)| ValidatedVm {
            vm: vm(name),
            drv: store_path("runner.drv"),
            out: store_path(name),
            system: SYSTEM.to_owned(),
            spec: spec(100),
            definition: blixard_model::Definition { replicas, ..spec(100) }.into(),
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
