//! Deletes the VMs that a change of `replicas` removes once their deployment has succeeded, or keeps them.

use std::collections::BTreeMap;

use blixard_model::VmId;
use blixard_model::settings::OnFailure;

use super::ApplyContext;
use crate::model::{ClusterState, Deletion, Deployment, DeploymentResult, Files, Step, StepPhase};

impl ClusterState {
    /// Ends the part of an earlier deployment in a VM that is now retiring.
    pub(super) fn supersede_step(&mut self, id: &VmId) {
        if let Some((number, ..)) = self.latest_step(id).filter(|(_, _, step)| !step.is_finished()) {
            self.set_phase(number, id, StepPhase::Superseded);
        }
    }

    /// Decides about the retiring VMs of each workload that no deployment is changing. Deployment `ended` has just ended.
    pub(super) fn settle_retiring(&mut self, ended: u64, context: ApplyContext) {
        let mut workloads: BTreeMap<VmId, Vec<VmId>> = BTreeMap::new();
        for (id, _) in self.vms.iter().filter(|(_, vm)| vm.is_retiring()) {
            workloads.entry(self.workload_of(id).clone()).or_default().push(id.clone());
        }
        let mut has_kept = false;
        for (workload, retiring) in workloads {
            match self.has_replacement(&workload, &retiring) {
                None => {}
                Some(true) => retiring.iter().for_each(|id| self.delete_surplus(id, context)),
                Some(false) => {
                    self.keep_retiring(&workload, &retiring, context);
                    has_kept = true;
                }
            }
        }
        let is_gone = |id: &VmId| self.vms.get(id).is_none_or(|vm| vm.deletion == Deletion::Requested);
        let record = self.rollouts.deployments.get(&ended);
        let is_undone = has_kept
            && record.is_some_and(|record| {
                record.steps.iter().all(|(id, step)| is_gone(id) || self.is_undone(id, step))
            });
        let end = self.rollouts.deployments.get_mut(&ended).and_then(|record| record.end.as_mut());
        if let Some(end) = end.filter(|end| is_undone && end.result == DeploymentResult::Failed) {
            end.result = DeploymentResult::Reverted;
        }
    }

    /// Whether the workload's members have taken over from its retiring VMs. `None` while that is not decided.
    fn has_replacement(&self, workload: &VmId, retiring: &[VmId]) -> Option<bool> {
        let origin =
            |id| self.rollouts.deployments.iter().rev().find(|(_, record)| record.removed.contains(id));
        let origins: BTreeMap<&u64, &Deployment> = retiring.iter().filter_map(origin).collect();
        let mut members = self.members_of(workload);
        members.retain(|(_, vm)| vm.deletion == Deletion::Keep && !vm.rollout.surplus);
        if origins.values().any(|record| record.is_open())
            || members.iter().any(|(id, _)| self.open_step(id).is_some())
        {
            return None;
        }
        // The failure of another workload does not matter, unless the deployment as a whole was reverted.
        let stands = |record: &Deployment| {
            record.failure.is_none()
                || record.on_failure == OnFailure::RevertVm
                    && record.end.is_some_and(|end| end.result == DeploymentResult::Failed)
        };
        let first = origins.keys().next().map_or(0, |number| **number);
        let has_succeeded = |(number, record, step): (u64, &Deployment, &Step)| {
            number < first || !record.kind.is_rollback() && step.phase == StepPhase::Done && !step.reverts
        };
        let is_ready =
            members.iter().all(|(id, vm)| !vm.rollout.held && self.latest_step(id).is_none_or(has_succeeded));
        Some(is_ready && !members.is_empty() && origins.values().all(|record| stands(record)))
    }

    pub(super) fn delete_surplus(&mut self, id: &VmId, context: ApplyContext) {
        self.withdraw_from_clients(id, context);
        // This fails only while a lost host may write to the VM's shared volume. The next deployment finds it again.
        let is_deleted = self.delete_vm(id, Files::Keep, context).is_ok();
        if let Some(vm) = self.vms.get_mut(id) {
            vm.rollout.surplus = is_deleted;
        }
    }

    /// Makes the retiring VMs members of their workload again.
    fn keep_retiring(&mut self, workload: &VmId, retiring: &[VmId], context: ApplyContext) {
        let index = |id: &VmId| id.name().as_str().rsplit_once('-')?.1.parse::<u32>().ok();
        let last = retiring.iter().filter_map(index).max();
        // Two changes in a row can leave both a VM and replicas of its name retiring. The VM then stays alone.
        let replicas = if retiring.contains(workload) { None } else { last.map(|last| last + 1) };
        let vms = self.vms.iter();
        let of_workload =
            vms.filter(|(id, vm)| self.workload_of(id) == workload && vm.deletion == Deletion::Keep);
        let (others, kept): (Vec<VmId>, Vec<VmId>) =
            of_workload.map(|(id, _)| id.clone()).partition(|id| (id == workload) == replicas.is_some());
        let settings = self.rollouts.settings.entry(workload.clone()).or_default();
        settings.replicas = replicas;
        if settings.is_default() {
            self.rollouts.settings.remove(workload);
        }
        for id in kept.iter().filter(|id| retiring.contains(id)) {
            if let Some(vm) = self.vms.get_mut(id) {
                vm.rollout.surplus = false;
            }
            if let Some(record) =
                self.rollouts.deployments.values_mut().rev().find(|record| record.removed.contains(id))
            {
                record.removed.retain(|removed| removed != id);
                record.kept.push(id.clone());
            }
        }
        for id in &others {
            self.delete_surplus(id, context);
        }
    }
}
