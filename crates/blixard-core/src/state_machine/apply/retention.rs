//! Deletes the old, unused generations of VMs from the cluster state on request.

use super::ApplyContext;
use crate::state_machine::command::Outcome;
use crate::state_machine::retention::forgettable;
use crate::state_machine::state::ClusterState;

impl ClusterState {
    pub(super) fn forget_generations(&mut self, keep: u64, context: ApplyContext) -> Outcome {
        let old = forgettable(self, usize::try_from(keep).unwrap_or(usize::MAX));
        if old.is_empty() {
            return Outcome::Unchanged;
        }
        for (vm, generation) in old {
            if let Some(vm) = self.vms.get_mut(&vm) {
                vm.generations.remove(&generation);
            }
        }
        self.drop_unused_specs();
        context.changed()
    }
}
