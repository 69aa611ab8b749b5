//! The order of a deployment: the graph of `update.after`, and the canaries.

use std::collections::{BTreeMap, BTreeSet};

use blixard_types::VmId;
use blixard_types::spec::Rollout;

use crate::model::{ClusterState, Deployment, Step, Vm};

/// A VM with its step in a deployment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Member<'a> {
    pub(crate) id: &'a VmId,
    pub(crate) vm: &'a Vm,
    pub(crate) step: &'a Step,
}

/// A deployment's VMs by unit, in the order of their replica indexes.
pub(crate) type Units<'a> = BTreeMap<&'a VmId, Vec<Member<'a>>>;

pub(crate) fn units<'a>(state: &'a ClusterState, deployment: &'a Deployment) -> Units<'a> {
    let mut units = Units::new();
    for (id, step) in deployment.steps.iter().filter(|(_, step)| !step.deleted) {
        let Some(vm) = state.vms.get(id) else { continue };
        units.entry(state.unit_of(id)).or_default().push(Member { id, vm, step });
    }
    // The names of replicas differ only in their index, so `web-10` follows `web-9` once the length decides.
    for members in units.values_mut() {
        members.sort_by_key(|member| member.id.name().as_str().len());
    }
    units
}

/// The units that some other unit is updated after.
pub(crate) fn prerequisites(state: &ClusterState) -> BTreeSet<&VmId> {
    state.rollouts.settings.values().flat_map(|settings| &settings.after).collect()
}

/// The units that `name` is updated after. The search continues through those that the deployment does not change.
pub(crate) fn earlier<'a>(state: &'a ClusterState, name: &'a VmId, units: &Units<'_>) -> BTreeSet<&'a VmId> {
    let (mut found, mut next) = (BTreeSet::new(), vec![name]);
    while let Some(unit) = next.pop() {
        for other in state.rollouts.settings.get(unit).into_iter().flat_map(|settings| &settings.after) {
            if found.insert(other) && !units.contains_key(other) {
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
    let is_update =
        !deployment.kind.is_rollback() && members.iter().any(|member| member.step.before.is_some());
    state.rollouts.settings.get(name).filter(|_| is_update).map_or(0, |settings| settings.canary as usize)
}

/// Sorts the units that have settings or are named in them, so that each follows its `after`.
/// Returns a cycle, in which each unit is after the next one and the last is the first again.
pub(crate) fn sorted<'a>(settings: &BTreeMap<&'a VmId, &'a Rollout>) -> Result<Vec<&'a VmId>, Vec<VmId>> {
    let (mut sorted, mut finished) = (Vec::new(), BTreeSet::new());
    let after = |unit: &VmId| settings.get(unit).map_or(&[][..], |own| own.after.as_slice()).iter();
    for &start in settings.keys() {
        let (mut path, mut on_path) = (vec![(start, after(start))], BTreeSet::from([start]));
        while let Some((unit, rest)) = path.last_mut() {
            let unit = *unit;
            let Some(next) = rest.find(|other| !finished.contains(other)) else {
                sorted.extend(finished.insert(unit).then_some(unit));
                on_path.remove(unit);
                path.pop();
                continue;
            };
            if !on_path.insert(next) {
                let cycle = path.iter().map(|(unit, _)| *unit).skip_while(|unit| *unit != next);
                return Err(cycle.chain([next]).cloned().collect());
            }
            path.push((next, after(next)));
        }
    }
    Ok(sorted)
}
