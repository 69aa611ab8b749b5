//! Deletes the old, unused generations of VMs from the cluster state on request.

use super::ApplyContext;
use crate::model::ClusterState;
use crate::model::command::Outcome;
use crate::rules::retention::forgettable;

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
