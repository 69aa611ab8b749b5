//! Everything for which the cluster would refuse a flake's VMs. A deployment stops at the first.

use std::collections::{BTreeMap, BTreeSet};

use blixard_types::{SecretId, Spec, VmId};

use super::dry_run::{DryRunOptions, preview};
use super::replicas;
use super::validate::ValidatedVm;
use crate::model::command::{DeployData, DeployRollout, TakeOver};
use crate::model::rejection::{Rejection, SecretRejection};
use crate::model::{ClusterState, FlakeIdentity};
use crate::time::UnixMillis;

/// The number of new VMs that are checked for conflicts. Each check copies the state.
const CONFLICT_CHECKS_MAX: usize = 100;

/// The secrets and repositories that the VMs lack.
#[must_use]
pub fn missing(state: &ClusterState, vms: &[ValidatedVm]) -> Vec<Rejection> {
    let mut found = Vec::new();
    for own in vms {
        let ids =
            own.spec.secrets.iter().filter_map(|name| SecretId::new(own.vm.tenant().clone(), name).ok());
        let missing = ids.filter(|id| !state.secrets.values.contains_key(id));
        found.extend(missing.map(|id| SecretRejection::Missing { vm: own.vm.clone(), id }.into()));
        let protection = replicas::protection(std::slice::from_ref(own));
        let rollout = DeployRollout { protection, ..DeployRollout::default() };
        found.extend(state.check_repositories(&rollout).err().map(Rejection::from));
    }
    found
}

/// The tenant limits and conflicts that remain after the rollout's pruning and renames. `vms` lists each group once.
/// Fails if a rename is refused, because it is then unknown what the deployment frees.
pub fn unavailable(
    state: &ClusterState,
    flake: FlakeIdentity<'_>,
    vms: &[ValidatedVm],
    rollout: &DeployRollout,
) -> Result<Vec<Rejection>, Rejection> {
    let expanded = replicas::expand(vms.to_vec());
    let specs = specs(&expanded);
    let then = state.before_checks(&specs, rollout, flake)?;
    let mut found = conflicts(state, flake, vms.to_vec(), &rollout.data);
    if then.check_limits_after_scaling(&specs, &replicas::settings(vms)).is_err() {
        found.extend(then.exceeded_limits(&specs).into_iter().map(Rejection::from));
    }
    Ok(found)
}

fn specs(vms: &[ValidatedVm]) -> BTreeMap<&VmId, &Spec> {
    vms.iter().map(|own| (&own.vm, &own.spec)).collect()
}

/// Adds the new VMs one at a time, without their secrets and tenant limits.
fn conflicts(
    state: &ClusterState,
    flake: FlakeIdentity<'_>,
    mut vms: Vec<ValidatedVm>,
    data: &DeployData,
) -> Vec<Rejection> {
    let mut open = state.clone();
    open.access.policy = None;
    for own in &mut vms {
        own.spec.secrets.clear();
        own.rollout.after.clear();
    }
    let check = |vms: &[ValidatedVm]| {
        let mut rollout = DeployRollout { settings: replicas::settings(vms), ..DeployRollout::default() };
        let expanded = replicas::expand(vms.to_vec());
        let specs = specs(&expanded);
        rollout.data.renames.clone_from(&data.renames);
        rollout.data.renames.retain(|new, _| specs.contains_key(new));
        // A renamed VM leaves even if its new name has not been added yet.
        rollout.data.pruned = data.pruned.iter().chain(data.renames.values()).cloned().collect();
        let options =
            DryRunOptions { take_over: TakeOver::Allow, removed: &BTreeSet::new(), rollout: &rollout };
        let claim = preview(&open, flake, options, expanded.clone(), UnixMillis::default()).err();
        rollout.routes = replicas::routes(vms);
        rollout.data.settings = vms.iter().map(|own| (own.vm.clone(), own.data.clone())).collect();
        let then = state.before_checks(&specs, &rollout, flake);
        let route = then.and_then(|then| then.check_routes(specs.keys().copied(), &rollout)).err();
        claim.into_iter().chain(route).collect::<Vec<_>>()
    };
    let (mut accepted, new): (Vec<_>, Vec<_>) =
        vms.into_iter().partition(|own| !state.members_of(&own.vm).is_empty());
    let mut found = Vec::new();
    for own in new.into_iter().take(CONFLICT_CHECKS_MAX) {
        accepted.push(own);
        let refused = check(&accepted);
        accepted.pop_if(|_| !refused.is_empty());
        found.extend(refused);
    }
    found
}
