//! The order of a deployment: the graph of `update.after`, and the canaries.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::VmId;
use blixard_model::settings::Rollout;

use crate::model::{ClusterState, Deployment, Step, Vm};

/// A VM with its step in a deployment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Member<'a> {
    pub(crate) id: &'a VmId,
    pub(crate) vm: &'a Vm,
    pub(crate) step: &'a Step,
}

/// A deployment's VMs by workload, in the order of their replica indexes.
pub(crate) type Workloads<'a> = BTreeMap<&'a VmId, Vec<Member<'a>>>;

pub(crate) fn workloads<'a>(state: &'a ClusterState, deployment: &'a Deployment) -> Workloads<'a> {
    let mut workloads = Workloads::new();
    for (id, step) in deployment.steps.iter().filter(|(_, step)| !step.deleted) {
        let Some(vm) = state.vms.get(id) else { continue };
        workloads.entry(state.workload_of(id)).or_default().push(Member { id, vm, step });
    }
    // The names of replicas differ only in their index, so `web-10` follows `web-9` once the length decides.
    for members in workloads.values_mut() {
        members.sort_by_key(|member| member.id.name().as_str().len());
    }
    workloads
}

/// The workloads that some other workload is updated after.
pub(crate) fn prerequisites(state: &ClusterState) -> BTreeSet<&VmId> {
    state.rollouts.settings.values().flat_map(|settings| &settings.after).collect()
}

/// The workloads that `name` is updated after. The search continues through those that the deployment does not change.
pub(crate) fn earlier<'a>(
    state: &'a ClusterState,
    name: &'a VmId,
    workloads: &Workloads<'_>,
) -> BTreeSet<&'a VmId> {
    let mut found = BTreeSet::new();
    let mut next = vec![name];
    while let Some(workload) = next.pop() {
        for other in state.rollouts.settings.get(workload).into_iter().flat_map(|settings| &settings.after) {
            if found.insert(other) && !workloads.contains_key(other) {
                next.push(other);
            }
        }
    }
    found
}

/// The number of a group's canaries. Only a change of existing replicas has any, and only on the way forward.
pub(crate) fn canaries(
    state: &ClusterState,
    deployment: &Deployment,
    name: &VmId,
    members: &[Member<'_>],
) -> usize {
    let reverts = members.iter().any(|member| member.step.reverts);
    if reverts { 0 } else { initial_canaries(state, deployment, name, members) }
}

/// The number of a group's canaries before any revert.
pub(crate) fn initial_canaries(
    state: &ClusterState,
    deployment: &Deployment,
    name: &VmId,
    members: &[Member<'_>],
) -> usize {
    let is_update = !deployment.kind.is_rollback()
        && members.iter().any(|member| member.step.is_update() && !member.step.is_settings_only);
    let canaries = state.rollouts.settings.get(name).map_or(0, |settings| settings.canary as usize);
    if is_update { canaries } else { 0 }
}

/// Sorts the workloads that have settings or are named in them, so that each follows its `after`.
/// Returns a cycle, in which each workload is after the next one and the last is the first again.
pub(crate) fn sorted<'a>(settings: &BTreeMap<&'a VmId, &'a Rollout>) -> Result<Vec<&'a VmId>, Vec<VmId>> {
    let mut sorted = Vec::new();
    let mut finished = BTreeSet::new();
    let after =
        |workload: &VmId| settings.get(workload).map_or_default(|rollout| rollout.after.as_slice()).iter();
    for &start in settings.keys() {
        let mut path = vec![(start, after(start))];
        let mut on_path = BTreeSet::from([start]);
        while let Some((workload, rest)) = path.last_mut() {
            let workload = *workload;
            let Some(next) = rest.find(|other| !finished.contains(other)) else {
                sorted.extend(finished.insert(workload).then_some(workload));
                on_path.remove(workload);
                path.pop();
                continue;
            };
            if !on_path.insert(next) {
                let cycle =
                    path.iter().map(|(workload, _)| *workload).skip_while(|workload| *workload != next);
                return Err(cycle.chain([next]).cloned().collect());
            }
            path.push((next, after(next)));
        }
    }
    Ok(sorted)
}
