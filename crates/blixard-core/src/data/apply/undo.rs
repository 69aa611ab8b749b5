//! Ends a committed restore that its host cannot finish. Its VM starts only on the whole earlier data, or on an operator's
//! choice.

use blixard_model::{VmId, VolumeName};

use super::ApplyContext;
use crate::data::state::{CopySource, Hold, OperationKind, OperationResult};
use crate::model::ClusterState;
use crate::model::command::Outcome;

impl ClusterState {
    /// Returns the outcome of the operation that brings the earlier data back, if there can be one.
    pub(super) fn end_stuck_restore(&mut self, id: &VmId, context: ApplyContext) -> Option<Outcome> {
        let stuck = self.data.operations.get(id)?;
        let undo = self.plan_undo(id);
        // The commit has also returned the VM to another generation, which must not start on the newer data.
        let keeps_generation = matches!(stuck.kind, OperationKind::Restore { generation: None, .. });
        let is_whole =
            keeps_generation && undo.as_ref().is_some_and(|undo| undo.volumes.len() == stuck.volumes.len());
        let reason = match &undo {
            Some(undo) => format!("a user cancelled it; operation {} returns to the earlier data", undo.id),
            None => "a user cancelled it after it had begun to replace data".to_owned(),
        };
        if !is_whole {
            self.hold(id, Hold::InterruptedRestore, context);
        }
        self.end_operation(id, OperationResult::Cancelled(reason), context);
        let undo = undo?;
        for (name, identity) in &undo.identities {
            if let Some(record) = self.volumes.get_mut(id).and_then(|records| records.get_mut(name)) {
                record.identity = Some(*identity);
            }
        }
        Some(self.begin_operation(undo, context))
    }

    /// `lost` has the volumes whose data was gone before the restore.
    pub(super) fn finish_undo(&mut self, id: &VmId, lost: &[VolumeName], context: ApplyContext) {
        if !lost.is_empty() {
            self.hold(id, Hold::InterruptedRestore, context);
        }
        let source = self.data.operations.get(id).map(|undo| undo.source.clone());
        self.end_operation(id, OperationResult::Succeeded, context);
        // Its images are the volumes again.
        if let Some(CopySource::Snapshot { name }) = source {
            self.discard_snapshots(id, |known, _| *known == name, context);
        }
    }
}
