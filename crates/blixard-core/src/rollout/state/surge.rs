//! The second instance of a VM with `update.strategy = "surge"`. See docs/design/rollouts.md.
//!
//! The second instance is a temporary VM named `NAME--surge`. When it is healthy, the two records exchange their
//! placements. A running unit cannot be renamed, so from then on hosts know each record by the name of the other.

use std::fmt;

use blixard_model::settings::UpdateStrategy;
use blixard_model::{NodeId, VmId};
use serde::{Deserialize, Serialize};

use crate::model::{ClusterState, Step, StepPhase, Vm};
pub use blixard_model::codec::surge::{first_name, second_name};

/// The name by which a host knows one instance of a VM. After a surge it differs from the VM's ID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstanceName(VmId);

impl InstanceName {
    /// Wraps a name from a host's message, or from the network map.
    pub const fn from_host(name: VmId) -> Self {
        Self(name)
    }

    /// The name for a message to a host, which treats each instance as a VM.
    pub fn for_host(self) -> VmId {
        self.0
    }

    /// Whether the instance has the name of this VM.
    pub fn is_named(&self, vm: &VmId) -> bool {
        self.0 == *vm
    }
}

impl fmt::Display for InstanceName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

/// Where a VM's unit, console and journal are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instance {
    pub host: NodeId,
    pub name: InstanceName,
}

/// Why a VM has a second instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Surge {
    /// It boots the goal of the VM's step.
    Update,
    /// It boots the same generation on another host.
    Move { from: NodeId },
    /// It is being deleted: it has been replaced, has failed, or is no longer needed.
    Ending,
}

impl ClusterState {
    /// Whether the VM's workload sets `update.strategy = "surge"`.
    pub fn has_surge_strategy(&self, id: &VmId) -> bool {
        let settings = self.rollouts.settings.get(self.future_workload(id));
        settings.is_some_and(|settings| settings.strategy == UpdateStrategy::Surge)
    }

    /// The VM of which this is the second instance, or else the VM itself.
    pub fn owner_of<'a>(&'a self, id: &'a VmId) -> &'a VmId {
        let owner = first_name(id).and_then(|first| self.rollouts.surges.get_key_value(&first));
        owner.map_or(id, |(owner, _)| owner)
    }

    /// The VM's current or last instance, if it has ever been placed.
    pub fn last_instance(&self, id: &VmId) -> Option<Instance> {
        Some(Instance { host: self.vms.get(id)?.last_host?, name: self.instance_name(id) })
    }

    pub fn instance_name(&self, id: &VmId) -> InstanceName {
        InstanceName(self.exchanged_name(id))
    }

    /// The inverse of [`Self::instance_name`].
    pub fn vm_of(&self, instance: &InstanceName) -> VmId {
        self.exchanged_name(&instance.0)
    }

    fn exchanged_name(&self, id: &VmId) -> VmId {
        let swapped = &self.rollouts.swapped;
        let other = if swapped.contains(id) {
            second_name(id)
        } else {
            first_name(id).filter(|first| swapped.contains(first))
        };
        other.unwrap_or_else(|| id.clone())
    }

    /// The VM's second name, if one of its instances has it or may have had it.
    pub fn spare_name(&self, id: &VmId) -> Option<VmId> {
        let is_paired = self.rollouts.surges.contains_key(id) || self.rollouts.swapped.contains(id);
        let second = (is_paired || self.has_surge_strategy(id)).then(|| second_name(id))??;
        (is_paired || !self.vms.contains_key(&second)).then_some(second)
    }

    /// The second instance that is about to take over from the VM.
    pub fn successor(&self, id: &VmId) -> Option<(&VmId, &Vm)> {
        self.rollouts.surges.get(id).filter(|surge| **surge != Surge::Ending)?;
        self.vms.get_key_value(&second_name(id)?)
    }

    /// The second instance that boots the goal of the VM's step.
    pub fn booting_goal(&self, id: &VmId) -> Option<(&VmId, &Vm)> {
        self.rollouts.surges.get(id).filter(|surge| **surge == Surge::Update)?;
        self.successor(id)
    }

    /// Whether a step has yet to change the VM's target.
    pub(crate) fn is_pending(&self, id: &VmId, step: &Step) -> bool {
        step.phase == StepPhase::Waiting || !step.is_finished() && self.booting_goal(id).is_some()
    }

    /// Whether the VM must not run until hosts know it by its own name again, under which they keep its data.
    pub(crate) fn needs_own_name(&self, id: &VmId, vm: &Vm) -> bool {
        self.rollouts.swapped.contains(id)
            && self.target_spec(vm).is_some_and(|spec| spec.surge_obstacle().is_some())
    }
}
