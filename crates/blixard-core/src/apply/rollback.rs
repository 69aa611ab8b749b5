//! Applies the automatic rollback of a generation that does not become healthy.

use blixard_model::VmId;

use super::ApplyContext;
use super::fence::set_partition_rule;
use crate::model::command::Outcome;
use crate::model::{ClusterState, EventKind, Rollback};

impl ClusterState {
    /// Rolls a VM back, if possible, after its target generation has failed for `reason`. Returns `without` if there is
    /// no rollback.
    pub(super) fn roll_back(
        &mut self,
        id: &VmId,
        reason: &str,
        without: Outcome,
        context: ApplyContext,
    ) -> Outcome {
        let Some((to, rule)) = self.vms.get(id).and_then(|vm| self.rollback_target(id, vm)) else {
            return without;
        };
        let Some(vm) = self.vms.get_mut(id) else { return without };
        set_partition_rule(vm, rule);
        let from = std::mem::replace(&mut vm.target, to);
        vm.preparing = None;
        vm.rollback = Some(Rollback { from, reason: reason.to_owned() });
        // The failures of the new generation do not count against the old one.
        vm.reset_failures();
        let (vm, reason) = (id.clone(), reason.to_owned());
        self.note(context, EventKind::Rollback { vm, from, to, reason });
        context.changed()
    }
}
