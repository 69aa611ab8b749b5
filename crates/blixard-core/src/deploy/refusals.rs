//! Everything for which the cluster would refuse a flake's VMs. A deployment stops at the first.

use std::collections::BTreeMap;

use blixard_model::{Definition, SecretId, VmId};

use super::validate::ValidatedVm;
use super::{dry_run, generated_secrets, replicas};
use crate::model::command::{DeployRollout, TakeOver};
use crate::model::rejection::{Rejection, SecretRejection};
use crate::model::{ClusterState, FlakeIdentity};
use crate::rollout::rules::workloads_of;

/// The secrets and repositories that the VMs lack.
pub fn missing(state: &ClusterState, vms: &[ValidatedVm]) -> Vec<Rejection> {
    let generated = generated_secrets::missing(state, vms);
    let mut found = Vec::new();
    for validated in vms {
        let names = validated.spec.secrets.iter();
        let ids = names.filter_map(|name| SecretId::new(validated.vm.tenant().clone(), name).ok());
        let missing = ids.filter(|id| !state.secrets.values.contains_key(id) && !generated.contains_key(id));
        found.extend(missing.map(|id| SecretRejection::Missing { vm: validated.vm.clone(), id }.into()));
        let protection = replicas::protection(std::slice::from_ref(validated));
        let rollout = DeployRollout { protection, ..DeployRollout::default() };
        found.extend(state.check_repositories(&rollout).err().map(Rejection::from));
    }
    found
}

/// The tenant limits and conflicts that remain after the rollout's pruning, renames and scaling. `vms` lists each replica.
/// `found` starts with the refusals from planning the renames.
pub fn unavailable(
    state: &ClusterState,
    flake: FlakeIdentity<'_>,
    vms: &[ValidatedVm],
    rollout: &DeployRollout,
    take_over: TakeOver,
    mut found: Vec<Rejection>,
) -> Vec<Rejection> {
    let specs = specs(vms);
    let mut then = state.clone();
    found.extend(then.preview_outgoing(&specs, rollout, flake));
    if !found.is_empty() {
        then = without_outgoing(state, vms, rollout);
    }
    found.extend(super::references::dangling(&then, &specs, rollout).refusals);
    found.extend(then.order_refusals(&specs, &rollout.settings));
    then.regroup(&workloads_of(specs.keys().copied(), &rollout.settings), &rollout.settings);
    let definitions: Vec<_> = vms.iter().map(|vm| dry_run::definition(state, vm.clone())).collect();
    found.extend(then.exceeded_limits(&specs).into_iter().map(Rejection::from));
    found.extend(then.conflicts(&definitions));
    found.extend(then.route_refusals(specs.keys().copied(), rollout));
    found.extend(then.sign_in_refusals(&specs, rollout));
    found.extend(then.growth_refusals(&specs));
    found.extend(then.surge_refusals(&definitions));
    found.extend(then.volume_refusals(&definitions));
    for definition in &definitions {
        found.extend(state.check_owner(&definition.vm, flake, take_over).err());
        found.extend(then.check_one_host(&definition.vm, &definition.system, &definition.spec).err());
    }
    found
}

/// The spec of each VM, as the checks take them.
pub fn specs(vms: &[ValidatedVm]) -> BTreeMap<&VmId, &Definition> {
    vms.iter().map(|vm| (&vm.vm, &vm.spec)).collect()
}

/// While a rename is refused, it is unknown what the deployment frees. This frees all that it might.
fn without_outgoing(state: &ClusterState, vms: &[ValidatedVm], rollout: &DeployRollout) -> ClusterState {
    let renamed: Vec<_> = vms.iter().filter_map(|vm| vm.definition.former_id()).collect();
    let stays = |id: &VmId| !renamed.contains(state.workload_of(id));
    let mut then = state.clone();
    then.vms.retain(|id, _| stays(id) && !rollout.data.pruned.contains(id));
    then.volumes.retain(|id, _| stays(id));
    for vm in vms.iter().filter(|vm| vm.definition.renames_volumes()) {
        then.volumes.remove(&vm.vm);
    }
    then
}
