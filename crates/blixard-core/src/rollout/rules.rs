//! The groups that a deployment forms, its surplus replicas, and the check of `update.after`.

pub(crate) mod order;
pub(crate) mod rename;
pub(crate) mod surge;

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::settings::Rollout;
use blixard_model::{Definition, VmId};

use crate::model::command::{Deploy, VmDefinition};
use crate::model::rejection::{Rejection, RolloutRejection};
use crate::model::{ClusterState, Deletion};

pub(crate) type Settings = BTreeMap<VmId, Rollout>;

/// The workload of each VM in a deployment.
pub fn workloads_of<'a>(
    vms: impl IntoIterator<Item = &'a VmId>,
    settings: &'a Settings,
) -> BTreeMap<&'a VmId, &'a VmId> {
    let workload = |id: &'a VmId| (id, group_in(settings, id).unwrap_or(id));
    vms.into_iter().map(workload).collect()
}

pub(crate) fn specs_by_id(vms: &[VmDefinition]) -> BTreeMap<&VmId, &Definition> {
    vms.iter().map(|definition| (&definition.vm, &definition.spec)).collect()
}

impl Deploy {
    pub(crate) fn vm_ids(&self) -> impl Iterator<Item = &VmId> {
        self.vms.iter().map(|definition| &definition.vm)
    }

    pub(crate) fn workloads(&self) -> BTreeMap<&VmId, &VmId> {
        workloads_of(self.vm_ids(), &self.rollout.settings)
    }
}

/// The group and the index that a name of the form `GROUP-INDEX` would have as a replica.
pub(crate) fn split_replica(id: &VmId) -> Option<(VmId, u32)> {
    let (name, index) = id.name().as_str().rsplit_once('-')?;
    Some((VmId::new(id.tenant().clone(), name.parse().ok()?).ok()?, index.parse().ok()?))
}

/// The group that has a replica with this name.
fn group_in<'a>(settings: &'a Settings, id: &VmId) -> Option<&'a VmId> {
    if settings.is_empty() {
        return None;
    }
    let (group, index) = split_replica(id)?;
    let (group, found) = settings.get_key_value(&group)?;
    (index < found.replicas? && group.replica(index).ok()? == *id).then_some(group)
}

impl ClusterState {
    /// The VM's workload, also for a replica that is about to be added.
    pub(crate) fn future_workload<'a>(&'a self, id: &'a VmId) -> &'a VmId {
        if self.vms.contains_key(id) {
            self.workload_of(id)
        } else {
            group_in(&self.rollouts.settings, id).unwrap_or(id)
        }
    }

    /// Checks the names in `update.after`, and that they form no cycle, also together with the deployed VMs.
    pub fn check_order(
        &self,
        vms: &BTreeMap<&VmId, &Definition>,
        settings: &Settings,
    ) -> Result<(), Rejection> {
        crate::rules::refuse_first(self.order_refusals(vms, settings))
    }

    pub(crate) fn order_refusals(
        &self,
        vms: &BTreeMap<&VmId, &Definition>,
        settings: &Settings,
    ) -> Vec<Rejection> {
        let mut found = Vec::new();
        if settings.values().all(|rollout| rollout.after.is_empty()) {
            return found;
        }
        let workloads = workloads_of(vms.keys().copied(), settings);
        let deployed: BTreeSet<&VmId> = workloads.values().copied().collect();
        for (vm, after) in
            settings.iter().flat_map(|(vm, rollout)| rollout.after.iter().map(move |after| (vm, after)))
        {
            let present = self.members_of(after).first().map(|&(_, vm)| vm);
            let present = present.filter(|vm| vm.deletion == Deletion::Keep && !deployed.contains(after));
            let spec = vms.get(after).copied().or_else(|| self.target_spec(present?));
            let is_replica =
                workloads.get(after).copied().unwrap_or_else(|| self.workload_of(after)) != after;
            let vm = vm.clone();
            let after_id = after.clone();
            found.push(Rejection::from(if is_replica {
                RolloutRejection::ReplicaAsPrerequisite { vm, after: after_id }
            } else if present.is_none() && !deployed.contains(after) {
                RolloutRejection::UnknownPrerequisite { vm, after: after_id }
            } else if spec.is_some_and(|spec| spec.schedule.is_some()) {
                RolloutRejection::ScheduledPrerequisite { vm, after: after_id }
            } else {
                continue;
            }));
        }
        let others = self.rollouts.settings.iter().filter(|(workload, _)| !deployed.contains(workload));
        let mut rest: BTreeMap<_, _> = others.chain(settings).collect();
        while let Err(cycle) = order::sorted(&rest) {
            for workload in &cycle {
                rest.remove(workload);
            }
            found.push(RolloutRejection::Cycle { cycle }.into());
        }
        found
    }

    /// The VMs that deploying `vms` deletes: surplus replicas, and a VM or group that is replaced by the other.
    pub fn surplus<'a>(&self, vms: impl IntoIterator<Item = &'a VmId>, settings: &'a Settings) -> Vec<VmId> {
        self.surplus_of(&workloads_of(vms, settings))
    }

    pub(crate) fn surplus_of(&self, workloads: &BTreeMap<&VmId, &VmId>) -> Vec<VmId> {
        let deployed: BTreeSet<&VmId> = workloads.values().copied().collect();
        let surplus = self.vms.iter().filter(|&(id, vm)| {
            let workload = vm.rollout.group.as_ref().unwrap_or(id);
            vm.deletion == Deletion::Keep && deployed.contains(workload) && !workloads.contains_key(id)
        });
        surplus.map(|(id, _)| id.clone()).collect()
    }
}
