//! What the target of a move gets before the commit: the VM's closure, and for a live move the reserved epoch.

use blixard_model::{NodeId, VmId};

use super::{Assignment, Index, Intent, StandbyCopy, WantedClosure};
use crate::data::state::{MoveMethod, OperationPhase};
use crate::model::ClusterState;

impl Index {
    pub(super) fn arriving_copy(&self, state: &ClusterState, id: &VmId, host: NodeId) -> Option<StandbyCopy> {
        let (operation, moved) = state.data.pending_move(id).filter(|(_, moved)| moved.to == host)?;
        let vm = state.vms.get(id)?;
        let lacks =
            vm.target_generation().filter(|_| operation.phase == OperationPhase::Fetching).map(|target| {
                let (closure, sources) = (target.closure.clone(), self.sources(state, &target.closure, host));
                Box::new(WantedClosure { generation: vm.target, closure, sources })
            });
        Some(StandbyCopy { epoch: moved.epoch, retained: vm.generations.keys().copied().collect(), lacks })
    }

    pub(super) fn reservation(&self, state: &ClusterState, id: &VmId, host: NodeId) -> Option<Assignment> {
        let (operation, moved) = state.data.pending_move(id)?;
        let is_prepared = !matches!(
            operation.phase,
            OperationPhase::Preparing | OperationPhase::Fetching | OperationPhase::Comparing
        );
        if moved.to != host || moved.method != MoveMethod::Live || !is_prepared {
            return None;
        }
        let mut run = self.run_intent(state, id, host, moved.in_partition)?;
        // The waiting hypervisor stays if a deployment changes only settings. It is updated in place after the commit.
        run.generation = operation.generation.unwrap_or(run.generation);
        run.continues = None;
        run.volumes.values_mut().for_each(|volume| volume.epoch = moved.epoch);
        Some(Assignment { epoch: moved.epoch, intent: Intent::Receive(run) })
    }
}
