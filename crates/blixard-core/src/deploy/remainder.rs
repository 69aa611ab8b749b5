//! Says where a VM differs from its generation after a revert, an abort or a rollback. It is derived, and is not stored.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::VmId;

use crate::ingress::state::{Cover, Guard, Ingress};
use crate::model::command::Note;
use crate::model::{ClusterState, Deployment};

const UNTIL: &str = "until its next successful deployment";

/// The warnings for a record that has failed or goes back, about the VMs that no later deployment has changed.
pub fn notes(state: &ClusterState, number: u64, record: &Deployment) -> Vec<Note> {
    if record.failure.is_none() && !record.kind.is_rollback() {
        return Vec::new();
    }
    let workloads: BTreeSet<_> = record.vms().map(|id| state.workload_of(id)).collect();
    // A URL that changes hands may leave its guard with a VM that has no step.
    let sites = workloads.iter().flat_map(|workload| state.ingress.claims_of(workload));
    let domains: BTreeSet<_> = sites.map(|site| site.domain).collect();
    let neighbours = state.ingress.kept.keys().filter(|workload| {
        state.vms_of_workload(workload).any(|(_, vm)| vm.flake().matches(record.flake()))
            || state.ingress.claims_of(workload).any(|site| domains.contains(site.domain))
    });
    let mut notes = Vec::new();
    for workload in neighbours.chain(workloads).collect::<BTreeSet<_>>() {
        let is_current = state.vms_of_workload(workload).all(|(_, vm)| vm.rollout.deployment <= Some(number));
        if is_current && !state.is_workload_outgoing(workload) {
            let texts = differences(state, workload).unwrap_or_default();
            notes.extend(texts.into_iter().map(|text| Note::warning(workload, text)));
        }
    }
    notes.extend(stale_orders(state, record));
    notes
}

/// Warnings for the VMs that a rollback leaves alone, if their `update.after` has a name that it takes back.
fn stale_orders(state: &ClusterState, record: &Deployment) -> Vec<Note> {
    let renames: BTreeMap<_, _> = record
        .steps
        .iter()
        .filter(|(_, step)| record.kind.is_rollback() && !step.reverts)
        .filter_map(|(id, step)| {
            // The VM with the later name may be gone, but the generations that it has passed on have that name.
            let generation = state.vms.get(id)?.generations.get(&step.renamed.as_ref()?.generation)?;
            Some((&generation.former.as_ref()?.workload, state.workload_of(id)))
        })
        .filter(|(left, _)| state.is_workload_outgoing(left) || !state.holds_domains(left))
        .collect();
    let rolled_back: BTreeSet<_> = record.vms().map(|id| state.workload_of(id)).collect();
    let mut notes = Vec::new();
    for (vm, rules) in &state.rollouts.settings {
        if rolled_back.contains(vm) || !state.holds_domains(vm) {
            continue;
        }
        for (left, restored) in rules.after.iter().filter_map(|name| renames.get_key_value(name)) {
            let text = format!(
                "`update.after` names {left}, which is {restored} again; deploy the flake before you scale this VM"
            );
            notes.push(Note::warning(vm, text));
        }
    }
    notes
}

fn differences(state: &ClusterState, workload: &VmId) -> Option<Vec<String>> {
    let (id, _) = state
        .vms_of_workload(workload)
        .find(|(id, vm)| !vm.rollout.held || state.open_step(id).is_some_and(|step| !step.reverts))?;
    let generation = state.leading_generation(workload)?;
    let defined = state.settings_of(generation);
    let in_force = state.settings_in_force(id);
    let mut texts = Vec::new();
    for (port, guards) in state.ingress.kept_guards(workload) {
        let is_published =
            state.specs.get(&generation.spec)?.ports.get(&port).is_some_and(|port| port.publish.is_some());
        let closed = if is_published { ", and stays unpublished," } else { "" };
        texts.extend(
            guards.iter().map(|guard| format!("port {port} keeps the guard {guard}{closed} {UNTIL}")),
        );
    }
    match (&in_force.rollout.protection.backup, &defined.rollout.protection.backup) {
        (Some(kept), None) => texts.push(format!("it keeps its backups to {} {UNTIL}", kept.to)),
        (Some(kept), Some(earlier)) => {
            let keys = [
                ("keep", kept.keep != earlier.keep),
                ("schedule", kept.schedule != earlier.schedule),
                ("to", kept.to != earlier.to),
            ];
            for (key, _) in keys.iter().filter(|(_, differs)| *differs) {
                texts.push(format!("it keeps the safer `backup.{key}` {UNTIL}"));
            }
        }
        (None, _) => {}
    }
    texts.extend(weakened_guards(state, id, workload).unwrap_or_default());
    for auth in in_force.data.http.values().filter_map(|route| route.auth.as_ref()) {
        if state.ingress.sign_in(workload, auth).is_none() {
            texts.push(format!(
                "its sign-in VM {} is gone, so its users get 503 until that is deployed again",
                auth.vm
            ));
        }
    }
    texts.extend(routes(state, workload, &Ingress::of(workload, defined)));
    let has_rules = state.open_step(id).is_none();
    for other in &defined.rollout.after {
        if state.members_of(other).is_empty() || has_rules && !in_force.rollout.after.contains(other) {
            texts.push(format!("`update.after` omits {other}, which is gone or now follows this VM"));
        }
    }
    if let Some(former) = generation.former.as_ref().filter(|former| former.workload != *workload) {
        let reason = if state.holds_domains(&former.workload) || state.has_data(&former.vm) {
            "another VM or its data holds"
        } else {
            "it had other replicas under"
        };
        texts.push(format!("it keeps its name, because {reason} the name {}", former.workload));
    }
    Some(texts)
}

/// The guards that a rollback replaces with earlier ones that may admit more clients.
fn weakened_guards(state: &ClusterState, id: &VmId, workload: &VmId) -> Option<Vec<String>> {
    let (_, _, step) = state.latest_step(id).filter(|(_, record, _)| record.kind.is_rollback())?;
    let left = step.earlier_generation()?;
    let newer = Ingress::of(workload, state.settings_of(state.vms.get(id)?.generations.get(&left)?));
    let kept = state.ingress.kept.get(workload).map_or_default(Vec::as_slice);
    let mut lost = Vec::new();
    for exposure in newer.exposures(&Ingress::of(workload, &state.settings_in_force(id)), Cover::AsStrict) {
        if let Some(guard) = exposure.guard.without(kept, Cover::AsStrict) {
            guard.add_to(&mut lost);
        }
    }
    let describe = |guard: &Guard| format!("its earlier guard replaces {guard}, and may admit more clients");
    Some(lost.iter().map(describe).collect())
}

fn routes(state: &ClusterState, workload: &VmId, defined: &Ingress) -> Vec<String> {
    let is_active = |other: &VmId| {
        !state.is_workload_outgoing(other)
            && state.vms_of_workload(other).any(|(_, vm)| vm.wanted() && vm.has_been_healthy())
    };
    let mut texts = Vec::new();
    for site in defined.claims() {
        let location = site.location();
        let claims =
            state.ingress.claims().filter(|other| other.domain == site.domain && other.path == site.path);
        let (ours, theirs): (Vec<_>, Vec<_>) =
            claims.map(|other| other.workload).partition(|other| *other == workload);
        let other = theirs.into_iter().find(|other| ours.is_empty() || is_active(other));
        texts.push(match other {
            Some(other) if ours.is_empty() || state.ingress.rival(&site).is_some() => format!("it does not serve {location}, which VM {other} holds"),
            Some(other) => format!("it serves {location}, which VM {other} defines too"),
            None if ours.is_empty() => format!("it does not get {location} back, because another flake or tenant holds the domain, or the policy forbids it"),
            None => continue,
        });
    }
    texts
}
