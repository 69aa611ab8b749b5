//! Warns of the guards and backups that a deployment removes or weakens, and of the VMs that another flake loses.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::VmId;
use blixard_model::settings::Backup;

use crate::ingress::state::{Cover, Guard, Ingress};
use crate::model::command::{DeployRollout, Note};
use crate::model::{ClusterState, FlakeIdentity};
use crate::rollout::rules::workloads_of;
use crate::vm::rules::settings::wider;

/// `state` is the result of [`ClusterState::before_checks`]. Each warning names a VM or a group.
pub fn warnings(state: &ClusterState, vms: &BTreeSet<VmId>, rollout: &DeployRollout) -> Vec<Note> {
    let mut found = BTreeSet::new();
    let mut after = state.routes_after(vms, rollout);
    after.routes.retain(|workload, _| !state.is_workload_outgoing(workload));
    let mut successors = BTreeMap::new();
    for (id, workload) in workloads_of(vms, &rollout.settings) {
        let old = rollout.data.renames.get(id).unwrap_or(id);
        successors.insert(state.workload_of(old), workload);

        let after = rollout.protection.get(workload).and_then(|protection| protection.backup.as_ref());
        let loss = state.data.backup_setting(old).and_then(|before| backup_loss(before, after));
        found.extend(loss.map(|text| (workload.clone(), text.to_owned())));
    }
    after.contested = after.find_contested(&state.ingress);
    after.waiting.clone_from(&state.ingress.waiting);
    for &workload in successors.values() {
        let won: Vec<_> = after.claims_of(workload).map(|site| (site.location(), workload.clone())).collect();
        after.contested.extend(won);
        after.waiting.remove(workload);
    }
    for ((workload, port), guards) in lost_guards(state, &after, &successors, &rollout.data.pruned) {
        let defined = after.defined_guards(&workload, &port);
        for guard in guards {
            let is_replaced = defined.iter().any(|other| {
                other.rule.key() == guard.rule.key() && guard.paths.difference(&other.paths).is_empty()
            });
            let verb = if is_replaced { "may admit more clients than with" } else { "loses" };
            found.insert((workload.clone(), format!("port {port} {verb} its guard {guard}")));
        }
    }
    found.into_iter().map(|(vm, text)| Note { vm, text, is_warning: true }).collect()
}

/// Warns of each VM or group that passes to `flake` from another one.
pub fn take_overs(state: &ClusterState, vms: &BTreeSet<VmId>, flake: FlakeIdentity<'_>) -> Vec<Note> {
    let foreign = state.vms.iter().filter(|(id, vm)| vms.contains(id) && !flake.matches(vm.flake()));
    let owners: BTreeMap<_, _> = foreign.map(|(id, vm)| (state.workload_of(id), vm)).collect();
    let mut notes = Vec::new();
    for (workload, vm) in owners {
        let owner = vm.named.as_ref().map_or_else(|| vm.source.to_string(), |named| named.name.to_string());
        let text = format!("it is taken over from the flake {owner}, and no rollback gives it back");
        notes.push(Note::warning(workload, text));
    }
    notes
}

fn backup_loss(before: &Backup, after: Option<&Backup>) -> Option<&'static str> {
    match after {
        None => Some("it is no longer backed up, because `backup` is removed or `autoBackup` is off"),
        Some(after) if before.schedule.is_some() && after.schedule.is_none() => {
            Some("it is backed up only on request, because `backup.schedule` is null")
        }
        Some(after) => (wider(before.keep, after.keep) != after.keep)
            .then_some("`backup.keep` is narrower, so retention may remove more backups"),
    }
}

/// The guards that URLs lose, and those that ports lose whatever their domains are.
fn lost_guards(
    state: &ClusterState,
    after: &Ingress,
    successors: &BTreeMap<&VmId, &VmId>,
    pruned: &BTreeSet<VmId>,
) -> BTreeMap<(VmId, String), Vec<Guard>> {
    let mut before = state.ingress.clone();
    // A sign-in that is only renamed stays the same guard.
    for (user, ports) in &mut before.http {
        for auth in ports.values_mut().filter_map(|route| route.auth.as_mut()) {
            if let Some(new) = auth.workload(user.tenant()).and_then(|old| successors.get(&old)) {
                auth.vm = if auth.vm.contains('/') { new.to_string() } else { new.name().to_string() };
            }
        }
    }
    let mut lost = BTreeMap::<_, Vec<_>>::new();
    for (&old, &new) in successors {
        for port in before.routes.get(old).into_iter().flat_map(BTreeMap::keys) {
            let defined = after.defined_guards(new, port);
            let guards = before.defined_guards(old, port).into_iter();
            for guard in guards.filter_map(|guard| guard.without(&defined, Cover::AsStrict)) {
                // A port that is only renamed keeps its guard.
                let ports = || after.routes.get(new).into_iter().flat_map(BTreeMap::keys);
                let mut added = ports().filter(|name| before.defined_guards(old, name).is_empty());
                let is_routed = ports().any(|name| name == port);
                if is_routed || !added.any(|name| after.defined_guards(new, name).contains(&guard)) {
                    guard.add_to(lost.entry((new.clone(), port.clone())).or_default());
                }
            }
        }
    }
    let pruned = pruned.iter().map(|id| state.workload_of(id));
    let affected: BTreeSet<_> = successors.iter().flat_map(|(old, new)| [*old, *new]).chain(pruned).collect();
    for exposure in before.exposures(after, Cover::AsStrict) {
        // Other exposures belong to deployments in progress, perhaps of other tenants.
        if affected.contains(&exposure.from) || affected.contains(&exposure.to) {
            exposure.guard.add_to(lost.entry((exposure.to, exposure.port)).or_default());
        }
    }
    lost
}
