//! Applies a deployment's rollout settings: forms the groups, and retires surplus replicas.

use std::collections::BTreeMap;

use blixard_model::{Definition, VmId};

use super::ApplyContext;
use crate::deploy::apply::check_flake;
use crate::model::command::Deploy;
use crate::model::rejection::{AccessRejection, Rejection, RolloutRejection};
use crate::model::{ClusterState, Deletion, EventKind, Feature, Files, RolloutChange, Vm};
use crate::rollout::rules::{Settings, specs_by_id, workloads_of};

impl ClusterState {
    /// Like [`Self::check_tenant_limits`], but without the VMs that the deployment removes by scaling.
    /// Names the first resource that the VMs add against the policy.
    pub fn check_limits_after_scaling(
        &self,
        vms: &BTreeMap<&VmId, &Definition>,
        settings: &Settings,
    ) -> Result<(), AccessRejection> {
        self.check_tenant_limits(vms).or_else(|_| {
            let mut scaled = self.clone();
            scaled.regroup(&workloads_of(vms.keys().copied(), settings), settings);
            scaled.check_tenant_limits(vms)
        })
    }

    /// If the deployment changes settings or groups, returns a copy of the state with those changes, and the VMs that
    /// it deletes. The deployment is checked against the copy, so that a rejection changes nothing.
    pub(crate) fn regrouped(
        &self,
        deploy: &Deploy,
        context: ApplyContext,
    ) -> Result<Option<(Self, Vec<VmId>)>, Rejection> {
        let settings = &deploy.rollout.settings;
        if settings.is_empty() && self.rollouts.settings.is_empty() {
            return Ok(None);
        }
        self.check_order(&specs_by_id(&deploy.vms), settings)?;
        let workloads = deploy.workloads();
        let is_retiring = |id: &VmId| self.vms.get(id).is_some_and(Vm::is_retiring);
        let mut surplus = self.surplus_of(&workloads);
        surplus.retain(|id| !is_retiring(id));
        surplus.iter().try_for_each(|id| self.check_removal(id, deploy))?;
        let joins = |(id, workload): &(&&VmId, &&VmId)| {
            self.vms.contains_key(id) && self.workload_of(id) != **workload
        };
        let joining: Vec<&VmId> = workloads.iter().filter(joins).map(|(&id, _)| id).collect();
        let is_same = |workload: &&VmId| self.rollouts.settings.get(*workload) == settings.get(*workload);
        let returns = workloads.keys().copied().any(is_retiring);
        if surplus.is_empty() && joining.is_empty() && !returns && workloads.values().all(is_same) {
            return Ok(None);
        }
        let mut next = self.clone();
        next.regroup(&workloads, settings);
        for id in joining {
            next.note_rollout(id, RolloutChange::GroupChanged, context);
        }
        for id in &surplus {
            if self.has(Feature::DeferredScaleDown) {
                next.supersede_step(id);
                continue;
            }
            if self.vms.get(id).is_some_and(|vm| self.has_clients(id, vm)) {
                next.withdraw(id, context);
            }
            next.note(context, EventKind::DeletionRequested { vm: id.clone() });
        }
        Ok(Some((next, surplus)))
    }

    fn check_removal(&self, id: &VmId, deploy: &Deploy) -> Result<(), Rejection> {
        let Some(vm) = self.vms.get(id) else { return Ok(()) };
        check_flake(id, vm, self.flake_of(deploy), deploy.take_over)?;
        self.check_seen(id, deploy.base_revision)?;
        self.check_no_lost_writer(id)?;
        let settings = deploy.rollout.settings.get(self.workload_of(id));
        let stays_group = settings.is_some_and(|settings| settings.replicas.is_some());
        let is_renamed = vm.rollout.group.is_none() || !stays_group;
        if is_renamed && self.volumes_of(id).next().is_some() {
            return Err(RolloutRejection::RenamesVolume { vm: id.clone() }.into());
        }
        Ok(())
    }

    pub(crate) fn regroup(&mut self, workloads: &BTreeMap<&VmId, &VmId>, settings: &Settings) {
        for id in self.surplus_of(workloads) {
            if let Some(vm) = self.vms.get_mut(&id) {
                vm.rollout.surplus = true;
                if !self.machine_version.has(Feature::DeferredScaleDown) {
                    (vm.deletion, vm.files) = (Deletion::Requested, Files::Keep);
                }
            }
        }
        for (&id, &workload) in workloads {
            match settings.get(workload) {
                Some(rollout) => self.rollouts.settings.insert(workload.clone(), rollout.clone()),
                None => self.rollouts.settings.remove(workload),
            };
            if id != workload {
                self.rollouts.settings.remove(id);
            }
            if let Some(vm) = self.vms.get_mut(id) {
                vm.rollout.group = (id != workload).then(|| workload.clone());
                vm.rollout.surplus &= !vm.is_retiring();
            }
        }
    }

    /// Removes the traces of a VM whose record has just been removed.
    pub(crate) fn forget_rollout(&mut self, id: &VmId, workload: &VmId) {
        self.rollouts.withdrawn.remove(id);
        if self.members_of(workload).is_empty() {
            self.rollouts.settings.remove(workload);
            self.rollouts.scaled.remove(workload);
        }
        for step in self.rollouts.deployments.values_mut().filter_map(|record| record.steps.get_mut(id)) {
            step.deleted = true;
        }
    }
}
