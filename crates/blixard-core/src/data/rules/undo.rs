//! The way out of a committed restore that its host cannot finish.

use blixard_model::VmId;

use crate::data::state::{CopySource, Operation, OperationKind, OperationPhase};
use crate::model::{ClusterState, Feature};

impl ClusterState {
    /// Whether the operation is a committed restore that a user may end.
    pub fn is_stuck(&self, operation: &Operation) -> bool {
        self.has(Feature::RestoreChecks)
            && operation.is_restore()
            && operation.phase == OperationPhase::Installing
            && operation.error.is_some()
            && operation.end.is_none()
    }

    /// The operation that returns a VM from its stuck restore to the data that this has kept, if its host can do that.
    pub(crate) fn plan_undo(&self, id: &VmId) -> Option<Operation> {
        let stuck = self.data.operations.get(id).filter(|open| self.is_stuck(open))?;
        let OperationKind::Restore { kept: Some(name), .. } = &stuck.kind else { return None };
        let snapshot = self.data.snapshot(id, name)?;
        let is_local = self.volumes_of(id).all(|(_, volume)| volume.rbd.is_none());
        let kind = OperationKind::Restore { kept: None, generation: None };
        (is_local && self.host_has(snapshot.node, Feature::RestoreChecks)).then(|| Operation {
            phase: OperationPhase::Installing,
            node: Some(snapshot.node),
            volumes: snapshot.volumes.clone(),
            identities: snapshot.identities.clone(),
            is_undo: true,
            ..self.new_operation(id, kind, CopySource::Snapshot { name: name.clone() })
        })
    }

    /// The operation's error, and for a stuck restore what a user can do.
    pub fn explained_error(&self, operation: &Operation) -> Option<String> {
        let error = operation.error.clone()?;
        if !self.is_stuck(operation) {
            return Some(error);
        }
        let result =
            if self.plan_undo(&operation.vm).is_some() { "returns to the earlier data" } else { "ends it" };
        Some(format!(
            "{error}; the restore continues once that is fixed, and `blixard operation cancel {}` {result}",
            operation.id
        ))
    }
}
