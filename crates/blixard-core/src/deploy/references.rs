//! The `auth.vm` and `update.after` that a deployment or a deletion would leave without their target.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::{Definition, VmId};

use crate::ingress::state::{Cover, Exposure, Guard};
use crate::model::ClusterState;
use crate::model::command::{DeployRollout, Note};
use crate::model::rejection::{Rejection, RolloutRejection};
use crate::rollout::rules::workloads_of;

const AUTH: &str = "auth.vm";
const AFTER: &str = "update.after";
/// It reveals neither the tenant nor the VM.
const OTHER_TENANT: &str =
    "a VM of another tenant names it in `auth.vm`, and its users can then no longer sign in";

#[derive(Debug, Default)]
pub struct Dangling {
    pub refusals: Vec<Rejection>,
    /// Another tenant's reference never blocks the owner.
    pub warnings: Vec<Note>,
}

impl Dangling {
    fn refuse(&mut self, vm: &VmId, key: &str, target: &VmId) {
        let target = Box::new(target.clone());
        self.refusals.push(RolloutRejection::Dangling { vm: vm.clone(), key: key.to_owned(), target }.into());
    }
}

/// `state` is the result of [`ClusterState::before_checks`].
pub fn dangling(
    state: &ClusterState,
    specs: &BTreeMap<&VmId, &Definition>,
    rollout: &DeployRollout,
) -> Dangling {
    let mut found = Dangling::default();
    let deployed: BTreeMap<_, _> =
        workloads_of(specs.keys().copied(), &rollout.settings).into_values().zip(specs.values()).collect();
    let outgoing = rollout.data.pruned.iter().chain(rollout.data.renames.values());
    let removed: BTreeSet<_> = outgoing.map(|id| state.workload_of(id)).collect();
    let leaves = |workload: &VmId| {
        !deployed.contains_key(workload)
            && (state.is_workload_outgoing(workload) || !state.holds_domains(workload))
    };
    let is_removed = |workload: &VmId| removed.contains(workload) && leaves(workload);

    let others = state.rollouts.settings.iter().filter(|(vm, _)| !deployed.contains_key(vm) && !leaves(vm));
    for (vm, rules) in others.chain(&rollout.settings) {
        for target in rules.after.iter().filter(|target| {
            is_removed(target) || deployed.contains_key(vm) && leaves(target) && state.holds_domains(target)
        }) {
            found.refuse(vm, AFTER, target);
        }
    }

    let mut after = state.routes_after(specs.keys().copied(), rollout);
    after.routes.retain(|workload, _| !leaves(workload));
    after.aliases.extend(state.ingress.aliases.clone().into_iter().filter(|(workload, _)| !leaves(workload)));
    after.aliases.extend(deployed.keys().map(|&workload| {
        (workload.clone(), rollout.settings_of(workload).data.renamed_from.into_iter().collect())
    }));
    for (vm, routes) in after.http.iter().filter(|(vm, _)| !leaves(vm)) {
        for auth in routes.values().filter_map(|route| route.auth.as_ref()) {
            let Some((present, _)) = state.ingress.sign_in(vm, auth) else { continue };
            let next = after.sign_in(vm, auth).map(|(workload, _)| workload);
            let admits = |spec: &Definition| {
                spec.tenant == *vm.tenant()
                    || spec.network.as_ref().is_some_and(|network| network.allow_from.contains(vm.tenant()))
            };
            let works = next.is_some_and(|next| deployed.get(next).is_none_or(|spec| admits(spec)));
            if deployed.contains_key(vm) {
                // The flake must also work in a new cluster, which has no VM of the old name.
                if next.is_none_or(|next| {
                    auth.workload(vm.tenant()).as_ref() != Some(next) && deployed.contains_key(next)
                }) {
                    found.refuse(vm, AUTH, present);
                }
            } else if !works && (deployed.contains_key(present) || is_removed(present)) {
                if vm.tenant() == present.tenant() {
                    found.refuse(vm, AUTH, present);
                } else {
                    found.warnings.push(Note::warning(present, OTHER_TENANT.to_owned()));
                }
            }
        }
    }
    found.warnings.dedup();
    found
}

/// Warnings for the deletion of a VM, or of its whole group.
pub fn to_workload(state: &ClusterState, id: &VmId) -> BTreeSet<String> {
    let workload = state.workload_of(id);
    let mut warnings = BTreeSet::new();

    for site in state.ingress.claims().filter(|site| site.workload != workload) {
        let guards = state.ingress.guards_of(site);
        let mut names =
            guards.iter().filter_map(Guard::auth).filter_map(|auth| auth.workload(site.workload.tenant()));
        if names.any(|name| state.ingress.named(&name) == [workload]) && state.holds_domains(site.workload) {
            warnings.insert(if site.workload.tenant() == id.tenant() {
                format!("{} names it in `{AUTH}`, and its users can then no longer sign in", site.workload)
            } else {
                OTHER_TENANT.to_owned()
            });
        }
    }
    warnings.extend(opened_paths(state, workload));
    for (vm, rules) in &state.rollouts.settings {
        if rules.after.contains(workload) && state.holds_domains(vm) {
            warnings.insert(format!("{vm} names it in `{AFTER}`, and cannot be deployed without it"));
        }
    }
    warnings
}

/// Warns of each guarded URL that another VM would serve without that guard.
fn opened_paths(state: &ClusterState, workload: &VmId) -> Vec<String> {
    let mut after = state.ingress.clone();
    after.routes.remove(workload);
    after.contested = after.find_contested(&state.ingress);
    let mut exposures = state.ingress.exposures(&after, Cover::AsStrict);
    exposures.retain(|exposure| exposure.from == *workload);
    let warning = |exposure: Exposure| {
        format!("{} then serves {} without the guard {}", exposure.to, exposure.location, exposure.guard)
    };
    exposures.into_iter().map(warning).collect()
}
