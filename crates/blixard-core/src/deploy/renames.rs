//! Finds the renames that a deployment has to make.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::VmId;

use crate::deploy::validate::ValidatedVm;
use crate::model::command::DeployRollout;
use crate::model::rejection::{Rejection, RenameObstacle};
use crate::model::{ClusterState, HandoverStage};
use crate::rollout::rules::{split_replica, workloads_of};

/// The old name of each VM that is renamed now, and the refusals of the other renames. `absent` has the deployed VMs that the
/// flake no longer defines, and is `None` if only a part of the flake is deployed.
pub fn plan(
    state: &ClusterState,
    vms: &[ValidatedVm],
    rollout: &DeployRollout,
    absent: Option<&BTreeSet<VmId>>,
) -> (BTreeMap<VmId, VmId>, Vec<Rejection>) {
    let workloads = workloads_of(vms.iter().map(|vm| &vm.vm), &rollout.settings);
    let mut renames = BTreeMap::new();
    let mut taken = BTreeSet::new();
    let mut refused = Vec::new();
    for ValidatedVm { vm: new, definition, .. } in vms {
        let workload = workloads.get(new).copied().unwrap_or(new);
        let Some(from) = &definition.former_id() else {
            renames.extend(undone_rename(state, new, workload, absent).map(|old| (new.clone(), old.clone())));
            continue;
        };
        let old = former_member(state, new, workload, from);
        if workloads.contains_key(&old) || workloads.values().any(|workload| *workload == from) {
            refused.push(RenameObstacle::StillDeclared.between(from, workload));
        } else if !taken.insert(old.clone()) {
            refused.push(RenameObstacle::Twice.between(from, workload));
        } else if !state.vms.contains_key(&old)
            && !state.has_data(&old)
            && let Some(holder) = undone_rename(state, new, workload, absent)
        {
            // A rollback has gone back further than the name in `renamedFrom`.
            renames.insert(new.clone(), holder.clone());
        } else if is_due(state, &old, new, absent) {
            if absent.is_none() && state.vms.contains_key(&old) {
                refused.push(RenameObstacle::PartOfFlake.between(from, workload));
            } else {
                renames.insert(new.clone(), old);
            }
        }
    }
    (renames, refused)
}

/// The replicas of renamed groups that no replica takes over. They go like any surplus replica, without `--prune`.
pub fn surplus(
    state: &ClusterState,
    renames: &BTreeMap<VmId, VmId>,
    absent: &BTreeSet<VmId>,
) -> BTreeSet<VmId> {
    let renamed: BTreeSet<_> = renames.values().collect();
    let groups: BTreeSet<_> = renamed.iter().map(|old| state.workload_of(old)).collect();
    let surplus = absent.iter().filter(|id| groups.contains(state.workload_of(id)) && !renamed.contains(id));
    surplus.cloned().collect()
}

/// The VM that has had the place of `new` in the workload `from`. A single VM corresponds to a group's first replica.
fn former_member(state: &ClusterState, new: &VmId, workload: &VmId, from: &VmId) -> VmId {
    let index = if new == workload { None } else { split_replica(new).map(|(_, index)| index) };
    let is_single = match index {
        None => state.replicas_of(from).is_empty(),
        Some(index) => index == 0 && (state.vms.contains_key(from) || state.has_data(from)),
    };
    match from.replica(index.unwrap_or(0)) {
        Ok(replica) if !is_single => replica,
        _ => from.clone(),
    }
}

fn is_due(state: &ClusterState, old: &VmId, new: &VmId, absent: Option<&BTreeSet<VmId>>) -> bool {
    if let Some(handover) =
        state.rollouts.handovers.get(old).filter(|handover| handover.heir.as_ref() == Some(new))
    {
        return handover.is_reverted();
    }
    // The opposite rename has not succeeded, so its revert returns the data. A second handover would stop both VMs.
    let opposite = state.rollouts.handovers.get(new).filter(|handover| handover.heir.as_ref() == Some(old));
    if opposite.is_some_and(|handover| handover.stage != HandoverStage::Done) {
        return false;
    }
    if state.renamed_to(old) == Some(new) {
        let has_returned = state.has_data(old) || absent.is_some_and(|absent| absent.contains(old));
        return has_returned && !state.has_data(new);
    }
    // In a new cluster, the old name may still have backups.
    let is_new = !state.vms.contains_key(new) && !state.has_data(new);
    state.vms.contains_key(old) || state.has_data(old) || is_new
}

/// The VM whose `renamedFrom` a reverted commit takes back: it is gone from the flake, and its old name has returned.
/// The same holds for a flake that is deployed again after a rollback has undone its rename.
fn undone_rename<'a>(
    state: &'a ClusterState,
    id: &VmId,
    workload: &VmId,
    absent: Option<&BTreeSet<VmId>>,
) -> Option<&'a VmId> {
    if state.vms.contains_key(id) || state.has_data(id) {
        return None;
    }
    let heir = state.renamed_to(id)?;
    let settings = state.data.settings.get(heir);
    let names_workload = settings.is_some_and(|settings| settings.renamed_from.as_ref() == Some(workload));
    let was_rolled_back = state.vms.get(heir)?.generations.values().next_back()?.built_as(heir) == id;
    (absent?.contains(heir) && (names_workload || was_rolled_back)).then_some(heir)
}
