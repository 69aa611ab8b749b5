//! The lookups by a VM's ID or a generation's number that many rules need.

use blixard_model::{Definition, GenerationNumber, NodeId, VmId};

use crate::model::command::VmDefinition;
use crate::model::rejection::Rejection;
use crate::model::{ClusterState, Generation, HealthHistory, HostSession, Vm};

impl Generation {
    pub(crate) fn was_healthy(&self) -> bool {
        self.health_history == HealthHistory::EverHealthy
    }
}

impl Vm {
    pub(crate) fn target_was_healthy(&self) -> bool {
        self.target_generation().is_some_and(Generation::was_healthy)
    }
}

impl ClusterState {
    pub(crate) fn target_spec_of(&self, id: &VmId) -> Option<&Definition> {
        self.target_spec(self.vms.get(id)?)
    }

    pub(crate) fn generation_spec(&self, vm: &Vm, number: GenerationNumber) -> Option<&Definition> {
        self.specs.get(&vm.generations.get(&number)?.spec)
    }

    /// What a deployment of a stored generation to the VM `id` would contain.
    pub(crate) fn definition_of(
        &self,
        id: &VmId,
        generation: &Generation,
    ) -> Result<VmDefinition, Rejection> {
        let spec = self.specs.get(&generation.spec).ok_or_else(|| Rejection::UnknownVm { vm: id.clone() })?;
        let Generation { drv, system, closure, .. } = generation.clone();
        Ok(VmDefinition { vm: id.clone(), drv, system, closure, spec: spec.clone() })
    }

    pub(crate) fn placed_on(&self, id: &VmId) -> Option<NodeId> {
        self.vms.get(id)?.run.host()
    }

    pub(crate) fn is_placed(&self, id: &VmId) -> bool {
        self.placed_on(id).is_some()
    }

    pub(crate) fn host_session(&self, node: NodeId) -> Option<&HostSession> {
        self.nodes.get(&node)?.session.as_ref()
    }
}
