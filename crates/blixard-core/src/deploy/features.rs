//! Refuses a deployment that some server would ignore a part of, or could not decode.

use super::validate::ValidatedVm;
use crate::model::command::DeployRollout;
use crate::model::{ClusterState, Feature, NamedFlake};
use crate::rules::upgrade::NeedsUpgrade;

/// Removes `liveMigration`, which most guests have by default, while some server does not know it. Returns whether any
/// spec was altered.
pub fn omit_live_migration(state: &ClusterState, vms: &mut [ValidatedVm]) -> bool {
    let unsupported = vms.iter_mut().filter(|vm| vm.spec.live_migration && !state.has(Feature::MoveKeys));
    unsupported.map(|vm| vm.spec.live_migration = false).count() > 0
}

/// Fails with the first key of a VM, or output of the flake, that some server does not support.
pub fn check(
    state: &ClusterState,
    vms: &[ValidatedVm],
    named: Option<&NamedFlake>,
    rollout: &DeployRollout,
) -> Result<(), NeedsUpgrade> {
    for ValidatedVm { vm, spec, .. } in vms {
        for feature in Feature::of_spec(spec) {
            state.require(feature).map_err(|error| error.about(format!("VM {vm}: {}", feature.label())))?;
        }
    }
    if let Some(own) =
        vms.iter().find(|own| own.data.renamed_from.is_some() || !own.data.renamed_volumes.is_empty())
    {
        state
            .require(Feature::Handovers)
            .map_err(|error| error.about(format!("VM {}: `renamedFrom`", own.vm)))?;
    }
    if let Some(own) = vms.iter().find(|own| !own.data.http.is_empty()) {
        let subject =
            format!("VM {}: `auth`, `paths`, `redirectFrom`, `responseHeaders` or `speaks`", own.vm);
        state.require(Feature::HttpRoutes).map_err(|error| error.about(subject))?;
    }
    if let Some(own) = vms.iter().find(|own| own.data.starts_stopped) {
        state
            .require(Feature::Handovers)
            .map_err(|error| error.about(format!("VM {}: `autostart`", own.vm)))?;
    }
    if named.is_some() {
        state.require(Feature::FlakeName)?;
    }
    if let Some(vm) = rollout.protection.keys().next() {
        let subject = format!("VM {vm}: `backup` or `update.rollbackData`");
        state.require(Feature::Operations).map_err(|error| error.about(subject))?;
    }
    if let Some(vm) = rollout.routes.keys().next() {
        let subject = format!("VM {vm}: `domains` or `preferLocal`");
        state.require(Feature::Ingress).map_err(|error| error.about(subject))?;
    }
    if let Some((vm, _)) = rollout.settings.iter().find(|(_, settings)| !settings.strategy.is_default()) {
        state.require(Feature::Surge).map_err(|error| error.about(format!("VM {vm}: `update.strategy`")))?;
    }
    let subject = match rollout.settings.iter().next() {
        Some((vm, settings)) if settings.replicas.is_some() => format!("VM {vm}: `replicas`"),
        Some((vm, _)) => format!("VM {vm}: `update.after` or `update.minHealthyMs`"),
        None if rollout.on_failure.is_default() => return Ok(()),
        None => "the flake output `blixard.deployment.onFailure`".to_owned(),
    };
    state.require(Feature::Rollouts).map_err(|error| error.about(subject))
}

#[cfg(test)]
mod tests {
    use blixard_types::spec::DataSettings;
    use blixard_types::spec::{Network, OnFailure, Rollout};

    use super::*;
    use crate::fixture::{spec, store_path, vm};
    use crate::model::version::StateMachineVersion;

    /// Asserts that `version` is the first to accept the deployment, and returns the error of the one before.
    fn needs(
        version: u32,
        vms: &[ValidatedVm],
        named: Option<&NamedFlake>,
        rollout: &DeployRollout,
    ) -> String {
        let at =
            |number| ClusterState { machine_version: StateMachineVersion(number), ..ClusterState::default() };
        check(&at(version), vms, named, rollout).unwrap();
        check(&at(version - 1), vms, named, rollout).unwrap_err().to_string()
    }

    #[test]
    fn flake_name_needs_version_6() {
        let named = NamedFlake { name: "infra".parse().unwrap(), commit: None };
        let with_commit = DeployRollout { commit: Some("abc".to_owned()), ..DeployRollout::default() };
        assert!(needs(6, &[], Some(&named), &with_commit).contains("`blixard.name`"));
    }

    #[test]
    fn rollout_settings_need_version_9() {
        let group = (vm("web"), Rollout { replicas: Some(2), ..Rollout::default() });
        let replicas = DeployRollout { settings: [group].into(), ..DeployRollout::default() };
        assert_eq!(
            needs(9, &[], None, &replicas),
            "VM default/web: `replicas` needs state machine version 9, but the cluster uses version 8"
        );
        let revert = DeployRollout { on_failure: OnFailure::RevertAll, ..DeployRollout::default() };
        assert!(needs(9, &[], None, &revert).contains("onFailure`"));
    }

    #[test]
    fn network_keys_need_version_5() {
        let mut spec = spec(64);
        spec.network = Some(Network::default());
        let web = ValidatedVm {
            data: DataSettings::default(),
            vm: vm("web"),
            drv: store_path("web.drv"),
            out: store_path("web"),
            system: String::new(),
            spec,
            rollout: Rollout::default(),
        };
        assert!(needs(5, &[web], None, &DeployRollout::default()).contains("`network` or `ports`"));
    }
}
