//! Refuses a deployment that some node would ignore a part of, and names the keys that have no effect.

use blixard_model::text::one_line;

use super::validate::ValidatedVm;
use crate::cluster::rules::upgrade::NeedsUpgrade;
use crate::model::command::Note;
use crate::model::{ClusterState, Feature};

/// Fails unless every server and connected host supports a deployment.
pub fn check(state: &ClusterState) -> Result<(), NeedsUpgrade> {
    state.require_everywhere(Feature::Changes)
}

/// Fails unless every server can read these specs. An older one would stop at their log entry.
pub fn check_keys(state: &ClusterState, vms: &[ValidatedVm]) -> Result<(), NeedsUpgrade> {
    vms.iter().flat_map(|vm| Feature::of_spec(&vm.spec)).try_for_each(|feature| state.require(feature))
}

pub fn ignored_keys(vms: &[ValidatedVm]) -> Vec<Note> {
    let keys = vms.iter().flat_map(|vm| vm.definition.ignored.iter().map(move |key| (&vm.vm, key)));
    keys.map(|(vm, key)| Note::warning(vm, one_line(&key.to_string()))).collect()
}

#[cfg(test)]
pub(crate) mod tests;
