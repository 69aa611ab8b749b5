//! When a VM is replaced through a second instance, and whether there is room for one.

use std::collections::BTreeMap;

use blixard_model::{Definition, GenerationNumber, VmId};

use crate::model::command::VmDefinition;
use crate::model::rejection::{Rejection, RolloutRejection};
use crate::model::{ClusterState, Step, Surge, Usage, Vm, first_name, second_name};
use crate::scheduler::rules::host::{self, HostRequirement};
use crate::vm::rules::in_place::guest_sees_same;

impl ClusterState {
    /// Whether the VM serves, and may have a second instance with this spec beside it.
    pub(crate) fn may_surge(&self, id: &VmId, vm: &Vm, spec: &Definition) -> bool {
        let specs = [self.target_spec(vm), Some(spec)];
        let has_no_data =
            |spec| vm.run.host().is_none_or(|host| self.local_shares(id, spec, host).is_empty());
        self.has_surge_strategy(id)
            && self.is_up(vm)
            && specs
                .into_iter()
                .all(|spec| spec.is_some_and(|spec| spec.surge_obstacle().is_none() && has_no_data(spec)))
            && self.spare_name(id).is_some()
    }

    /// Whether a drain or a rebalance starts the VM elsewhere before it stops it.
    pub(crate) fn moves_by_surge(&self, id: &VmId, vm: &Vm) -> bool {
        self.target_spec(vm).is_some_and(|spec| self.may_surge(id, vm, spec))
    }

    /// The generation that a second instance must boot for this step. A VM that goes back is restarted if there is no
    /// room for one.
    pub(crate) fn surge_goal(&self, id: &VmId, step: &Step) -> Option<GenerationNumber> {
        if !self.has_surge_strategy(id) {
            return None;
        }
        let vm = self.vms.get(id)?;
        let goal = step.goal().filter(|goal| *goal != vm.target)?;
        let spec = self.generation_spec(vm, goal)?;
        let goes_back =
            step.reverts || self.latest_step(id).is_some_and(|(_, record, _)| record.kind.is_rollback());
        let surges = self.may_surge(id, vm, spec)
            && !self.updates_in_place(id, vm, goal)
            && (!goes_back || self.has_passing_instances() || self.check_room(id, goal).is_ok());
        surges.then_some(goal)
    }

    /// The second instances that will soon free their capacity and their share of the quota.
    pub(crate) fn passing_instances(&self) -> impl Iterator<Item = &Vm> {
        let passing = self.rollouts.surges.iter().filter(|(_, surge)| !matches!(surge, Surge::Move { .. }));
        passing.filter_map(|(id, _)| self.vms.get(&second_name(id)?)).filter(|vm| !self.is_offline(vm))
    }

    pub(crate) fn has_passing_instances(&self) -> bool {
        self.passing_instances().next().is_some()
    }

    /// Checks that a second instance of the VM could run this generation now.
    pub(crate) fn check_room(&self, id: &VmId, goal: GenerationNumber) -> Result<(), Rejection> {
        let generation = self.vms.get(id).and_then(|vm| vm.generations.get(&goal));
        let found = generation.and_then(|generation| Some((generation, self.specs.get(&generation.spec)?)));
        found.map_or(Ok(()), |(generation, spec)| self.check_second_instance(id, &generation.system, spec))
    }

    fn check_second_instance(&self, id: &VmId, system: &str, spec: &Definition) -> Result<(), Rejection> {
        let (Some(vm), Some(second)) = (self.vms.get(id), self.spare_name(id)) else { return Ok(()) };
        self.check_tenant_limits(&BTreeMap::from([(&second, spec)]))
            .map_err(|cause| RolloutRejection::SurgeQuota { vm: id.clone(), cause: Box::new(cause) })?;
        let requirement = HostRequirement::of(system, spec);
        let needs = Usage::of(spec);
        let has_room = self.nodes.iter().any(|(&node, host)| {
            let capacity = host.session.as_ref().map(|session| session.facts.capacity());
            (host::admits(host).is_ok() || host::takes_back(node, host, vm))
                && host::meets(host, &requirement).is_ok()
                && capacity.is_some_and(|capacity| capacity.fits(self.usage(node), needs).is_ok())
        });
        let memory_mib = needs.memory_mib;
        let vcpus = needs.vcpus;
        has_room
            .then_some(())
            .ok_or(RolloutRejection::SurgeCapacity { vm: id.clone(), memory_mib, vcpus }.into())
    }

    /// Checks that a deployment leaves the names of second instances free, and that each workload has room for one.
    pub(crate) fn check_surges(&self, vms: &[VmDefinition]) -> Result<(), Rejection> {
        crate::rules::refuse_first(self.surge_refusals(vms))
    }

    pub(crate) fn surge_refusals(&self, vms: &[VmDefinition]) -> Vec<Rejection> {
        let mut found = Vec::new();
        let mut checked = None;
        for VmDefinition { vm: id, system, closure, spec, .. } in vms {
            if let Some(owner) = first_name(id).filter(|owner| self.claims_second_name(owner, vms)) {
                found.push(RolloutRejection::SurgeName { vm: id.clone(), owner }.into());
            }
            if !self.has_surge_strategy(id) {
                continue;
            }
            if let Some(vm) = second_name(id)
                && self.spare_name(id).is_none()
            {
                found.push(RolloutRejection::SurgeName { vm, owner: id.clone() }.into());
                continue;
            }
            let Some(vm) = self.vms.get(id).filter(|vm| self.may_surge(id, vm, spec)) else { continue };
            let is_same = vm.target_generation().is_some_and(|target| target.closure == *closure)
                && self.target_spec(vm).is_some_and(|target| guest_sees_same(target, spec));
            let workload = Some(self.workload_of(id));
            if !is_same && checked != workload && !self.has_passing_instances() {
                found.extend(self.check_second_instance(id, system, spec).err());
                checked = workload;
            }
        }
        found
    }

    fn claims_second_name(&self, owner: &VmId, deployed: &[VmDefinition]) -> bool {
        let exists = self.vms.contains_key(owner) || deployed.iter().any(|other| other.vm == *owner);
        self.rollouts.surges.contains_key(owner)
            || self.rollouts.swapped.contains(owner)
            || exists && self.has_surge_strategy(owner)
    }
}
