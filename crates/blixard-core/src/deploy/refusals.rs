//! Everything for which the cluster would refuse a flake's VMs. A deployment stops at the first.

use std::collections::{BTreeMap, BTreeSet};

use blixard_types::SecretId;

use super::dry_run::{DryRunOptions, preview};
use super::replicas;
use super::validate::ValidatedVm;
use crate::model::command::{DeployRollout, TakeOver};
use crate::model::rejection::{Rejection, SecretRejection};
use crate::model::{ClusterState, SourceId};
use crate::time::UnixMillis;

/// The number of new VMs that are checked for conflicts. Each check copies the state.
const CONFLICT_CHECKS_MAX: usize = 100;

/// `vms` lists each group once. A deployment that prunes or renames may free what its VMs need, so only the refusals
/// that do not depend on other VMs are listed for it.
#[must_use]
pub fn all(state: &ClusterState, source: &SourceId, vms: &[ValidatedVm], prunes: bool) -> Vec<Rejection> {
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
    if prunes
        || vms.iter().any(|own| own.data.renamed_from.as_ref().is_some_and(|old| state.vms.contains_key(old)))
    {
        return found;
    }
    let expanded = replicas::expand(vms.to_vec());
    let specs: BTreeMap<_, _> = expanded.iter().map(|own| (&own.vm, &own.spec)).collect();
    if state.check_limits_after_scaling(&specs, &replicas::settings(vms)).is_err() {
        found.extend(state.exceeded_limits(&specs).into_iter().map(Rejection::from));
    }
    found.extend(conflicts(state, source, vms.to_vec()));
    found
}

/// Adds the new VMs one at a time, without what [`all`] has checked.
fn conflicts(state: &ClusterState, source: &SourceId, mut vms: Vec<ValidatedVm>) -> Vec<Rejection> {
    let mut open = state.clone();
    open.access.policy = None;
    for own in &mut vms {
        own.spec.secrets.clear();
        own.rollout.after.clear();
    }
    let check = |vms: &[ValidatedVm]| {
        let mut rollout = DeployRollout { settings: replicas::settings(vms), ..DeployRollout::default() };
        let options =
            DryRunOptions { take_over: TakeOver::Allow, removed: &BTreeSet::new(), rollout: &rollout };
        let expanded = replicas::expand(vms.to_vec());
        let ids: Vec<_> = expanded.iter().map(|own| own.vm.clone()).collect();
        let claim = preview(&open, source, options, expanded, UnixMillis::default()).err();
        rollout.routes = replicas::routes(vms);
        rollout.data.settings = vms.iter().map(|own| (own.vm.clone(), own.data.clone())).collect();
        claim.into_iter().chain(state.check_routes(&ids, &rollout).err()).collect::<Vec<_>>()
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
