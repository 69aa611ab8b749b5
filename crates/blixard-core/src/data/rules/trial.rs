//! Which updates have a [trial](crate::data::state::Trial), and what a trial in progress prevents.

use blixard_model::{GenerationNumber, VmId};

use crate::data::state::{Operation, OperationPhase, TrialStage};
use crate::model::rejection::DataRejection;
use crate::model::{ClusterState, Desired, Feature, Presence, Vm};

impl ClusterState {
    /// Whether the VM has the default of `update.rollbackData`.
    pub(crate) fn has_automatic_trials(&self, id: &VmId) -> bool {
        self.data.protected.get(id).is_some_and(|protected| protected.settings.auto_rollback_data)
    }

    /// A guest that switches keeps serving, so a revert would discard its clients' writes.
    pub(crate) fn wants_trial(&self, id: &VmId, to: GenerationNumber) -> bool {
        let switches = |vm: &Vm| self.has_automatic_trials(id) && self.switches_to(id, vm, to);
        self.data.has_trials(id) && !self.vms.get(id).is_some_and(switches)
    }

    /// Whether an imported disk replaces a volume at the next start. No earlier generation has written it, so none can return to it.
    pub(crate) fn starts_on_import(&self, id: &VmId) -> bool {
        self.has(Feature::AutoRollbackData)
            && self.volumes_of(id).any(|(_, volume)| volume.before_import.is_some())
    }

    /// Whether the VM's code has been healthy on data that it may have migrated since `before`. Its snapshot is then gone, and
    /// clients have written to the data.
    pub(crate) fn has_outlived_trial(&self, id: &VmId, vm: &Vm, before: GenerationNumber) -> bool {
        let Some((current, earlier)) = vm.target_generation().zip(vm.generations.get(&before)) else {
            return false;
        };
        self.has_automatic_trials(id)
            && !self.data.trials.contains_key(id)
            && before < vm.target
            && current.was_healthy()
            && current.closure.root != earlier.closure.root
            && self.target_spec(vm).is_some_and(|spec| !spec.switches())
    }

    fn is_capturing(&self, id: &VmId) -> bool {
        self.data.trials.get(id).is_some_and(|trial| trial.stage == TrialStage::Capturing)
    }

    fn trial_operation(&self, id: &VmId) -> Option<&Operation> {
        self.data.operations.get(id).filter(|open| open.is_trial)
    }

    /// Whether the VM has a trial that has begun. The automatic one of a stopped VM begins with its start, so that the VM can
    /// be moved or renamed until then.
    pub(crate) fn is_on_trial(&self, id: &VmId) -> bool {
        let awaits_start = self.has_automatic_trials(id)
            && self.is_capturing(id)
            && self.trial_operation(id).is_none()
            && self.vms.get(id).is_some_and(|vm| vm.desired == Desired::Stopped);
        self.data.trials.contains_key(id) && !awaits_start
    }

    /// Whether the trial cannot copy the VM's images, because their host is lost. It then keeps no operation open, which
    /// would prevent a restore on another host.
    pub(crate) fn trial_awaits_host(&self, id: &VmId) -> bool {
        let host = self.created_images(id, |_| true).ok().and_then(|(node, _)| self.nodes.get(&node));
        self.has(Feature::AutoRollbackData)
            && !self.is_placed(id)
            && host.is_some_and(|host| host.presence != Presence::Present || self.is_cut_off(host))
    }

    /// The rollback of a stopped VM would succeed, although its data may stay that of the failed generation.
    pub(crate) fn check_reverted(&self, id: &VmId) -> Result<(), DataRejection> {
        match self.data.trials.get(id).map(|trial| &trial.stage) {
            Some(TrialStage::Unreverted(name, _)) if self.has(Feature::AutoRollbackData) => {
                Err(DataRejection::Unreverted { vm: id.clone(), name: name.clone() })
            }
            _ => Ok(()),
        }
    }

    /// Whether the old generation runs until its host has fetched the new one. The host then ends the placement.
    pub(crate) fn fetches_before_trial(&self, id: &VmId) -> bool {
        self.is_capturing(id)
            && self.trial_operation(id).is_some_and(|open| open.phase == OperationPhase::Stopping)
            && self.placed_on(id).is_some_and(|host| self.host_has(host, Feature::AutoRollbackData))
    }

    /// Whether no client may reach the VM, because a revert would discard its writes.
    pub(crate) fn is_closed_for_trial(&self, id: &VmId) -> bool {
        self.data.trials.contains_key(id) && !self.fetches_before_trial(id)
    }

    /// Whether the host may put overlays on the VM's images, instead of copying them for this operation.
    pub(crate) fn defers_copy(&self, operation: &Operation) -> bool {
        let spec = self.target_spec_of(&operation.vm);
        // The snapshot of a revert that is repeated is no longer temporary, but its copy may still be deferred.
        (operation.is_temporary || operation.is_trial && operation.is_restore())
            && spec.is_some_and(|spec| spec.runner.opens_overlays)
            && operation.node.is_some_and(|node| self.host_has(node, Feature::AutoRollbackData))
    }
}
