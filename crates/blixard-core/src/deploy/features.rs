//! Refuses a deployment that some server would ignore a part of, or could not decode.

use std::collections::BTreeSet;

use blixard_model::Fallback;
use blixard_types::text::one_line;

use super::validate::ValidatedVm;
use crate::model::command::{DeployRollout, Note};
use crate::model::{ClusterState, Feature, NamedFlake};
use crate::rules::upgrade::NeedsUpgrade;

/// Removes `liveMigration`, which most guests have by default, while some server does not know it. Returns whether any
/// spec was altered.
pub fn omit_live_migration(state: &ClusterState, vms: &mut [ValidatedVm]) -> bool {
    let unsupported = vms.iter_mut().filter(|vm| vm.spec.live_migration && !state.has(Feature::MoveKeys));
    unsupported.map(|vm| vm.spec.live_migration = false).count() > 0
}

/// Fails with the first key of a VM or group, or output of the flake, that some server does not support.
pub fn check(
    state: &ClusterState,
    vms: &[ValidatedVm],
    named: Option<&NamedFlake>,
    rollout: &DeployRollout,
) -> Result<(), NeedsUpgrade> {
    for ValidatedVm { vm, definition, .. } in vms {
        for key in definition.newer_keys().iter().filter(|key| key.fallback == Fallback::Refuse) {
            state.require(key.feature).map_err(|error| error.about(format!("VM {vm}: {}", key.name)))?;
        }
    }
    if let Some(vm) = rollout.check_options.keys().next() {
        let subject = format!("VM {vm}: {}", Feature::CheckOptions.label());
        state.require_of_hosts(Feature::CheckOptions).map_err(|error| error.about(subject))?;
    }
    if named.is_some() {
        state.require(Feature::FlakeName)?;
    }
    if !rollout.on_failure.is_default() {
        let subject = "the flake output `blixard.deployment.onFailure`".to_owned();
        state.require(Feature::Rollouts).map_err(|error| error.about(subject))?;
    }
    Ok(())
}

#[must_use]
pub fn ignored_keys(vms: &[ValidatedVm]) -> Vec<Note> {
    let keys = vms.iter().flat_map(|vm| vm.definition.ignored.iter().map(move |key| (&vm.vm, key)));
    keys.map(|(vm, key)| Note { vm: vm.clone(), text: one_line(&key.to_string()), is_warning: true })
        .collect()
}

/// A message for each key that the deployment does not store: an ignored one, or a default that the cluster is too old for.
#[must_use]
pub fn omissions(state: &ClusterState, vms: &[ValidatedVm]) -> BTreeSet<String> {
    let mut messages: BTreeSet<_> = ignored_keys(vms).iter().map(ToString::to_string).collect();
    for ValidatedVm { definition, .. } in vms {
        for key in definition.newer_keys().iter().filter(|key| key.fallback == Fallback::Omit) {
            if let Err(error) = state.require(key.feature) {
                messages.insert(format!(
                    "note: {}; deploy again after the upgrade",
                    error.about(key.name.to_owned())
                ));
            }
        }
    }
    messages
}

#[cfg(test)]
pub(crate) mod tests;
