//! Expands the VMs of a flake into their replicas.

use std::collections::BTreeMap;

use blixard_model::settings::{DataSettings, Protection, Rollout, Routes};
use blixard_model::{Definition, VmId};

use crate::deploy::validate::ValidatedVm;
use crate::model::command::{DeployData, DeployRollout};

/// One part of each definition, by the name of the VM or group. Defaults are omitted.
fn parts<T: Default + PartialEq>(vms: &[ValidatedVm], part: impl Fn(&Definition) -> T) -> BTreeMap<VmId, T> {
    let all = vms.iter().map(|vm| (vm.vm.clone(), part(&vm.definition)));
    all.filter(|(_, value)| *value != T::default()).collect()
}

/// The rollout settings that differ from the default, by the name of the VM or group.
pub fn settings(vms: &[ValidatedVm]) -> BTreeMap<VmId, Rollout> {
    // A VM that has settings here is updated step by step, which its backups and domains must not cause.
    parts(vms, |definition| Rollout {
        protection: Protection::default(),
        routes: Routes::new(),
        ..definition.rollout()
    })
}

/// The settings for backups and the rollback of data that differ from the default, by the same names.
pub fn protection(vms: &[ValidatedVm]) -> BTreeMap<VmId, Protection> {
    parts(vms, Definition::protection)
}

/// The remaining settings that differ from the default, by the same names.
pub fn data_settings(vms: &[ValidatedVm]) -> BTreeMap<VmId, DataSettings> {
    parts(vms, Definition::data_settings)
}

/// Everything that a deployment stores about these VMs and groups beside their specs.
pub fn rollout(vms: &[ValidatedVm]) -> DeployRollout {
    DeployRollout {
        settings: settings(vms),
        protection: protection(vms),
        routes: parts(vms, Definition::routes),
        guarded_paths: parts(vms, Definition::guarded_paths),
        check_options: parts(vms, |definition| definition.health.check_options()),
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
    use crate::deploy::tests::validated;
    use crate::fixture::{spec, store_path, vm};

    fn flake() -> Vec<ValidatedVm> {
        vec![
            validated("db", "db", spec(100)),
            validated("web", "web", Definition { replicas: Some(2), ..spec(100) }),
        ]
    }

    #[test]
    fn group_becomes_replicas_of_one_runner() {
        let expanded: Vec<_> = expand(flake()).into_iter().map(|replica| (replica.vm, replica.out)).collect();
        let expected = [("db", "db"), ("web-0", "web"), ("web-1", "web")];
        assert_eq!(expanded, expected.map(|(name, runner)| (vm(name), store_path(runner))));
        assert_eq!(count(&flake()), 3);
    }

    #[test]
    fn default_settings_are_omitted() {
        assert_eq!(settings(&flake()).into_keys().collect::<Vec<_>>(), [vm("web")]);
    }
}
