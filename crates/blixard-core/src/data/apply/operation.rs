//! The phases of an operation. [`crate::data::state::Operation`] has a diagram.

use blixard_model::VmId;

use super::{ApplyContext, REASON_MAX_BYTES, cut};
use crate::data::state::{
    CopyProgress, LocalBackup, OPERATIONS_KEPT, Operation, OperationEnd, OperationKind, OperationPhase,
    OperationResult, StoredBackup,
};
use crate::model::command::{Outcome, PhaseResult, PhaseStatus};
use crate::model::rejection::DataRejection as Refused;
use crate::model::{ClusterState, DataChange, EventKind, Feature, Restart, Vm};

impl ClusterState {
    pub(super) fn begin_operation(&mut self, operation: Operation, context: ApplyContext) -> Outcome {
        let operation = Operation { by: context.by, started: context.at, ..operation };
        let id = operation.id;
        let vm = operation.vm.clone();
        self.data.last_operation = id;
        let change = DataChange::OperationBegun { operation: id, kind: operation.noun().to_owned() };
        self.data.operations.insert(vm.clone(), operation);
        self.note_data(&vm, change, context);
        Outcome::Begun { revision: context.revision, operation: id }
    }

    pub(super) fn enter_phase(&mut self, id: &VmId, phase: OperationPhase, context: ApplyContext) {
        let Some(operation) = self.data.operations.get_mut(id) else { return };
        (operation.phase, operation.progress) = (phase, CopyProgress::default());
        let change = DataChange::OperationPhase { operation: operation.id, phase };
        self.note_data(id, change, context);
    }

    pub(super) fn end_operation(&mut self, id: &VmId, result: OperationResult, context: ApplyContext) {
        let Some(mut operation) = self.data.operations.remove(id) else { return };
        let kind = operation.noun().to_owned();
        let has_succeeded = result == OperationResult::Succeeded;
        let change =
            DataChange::OperationEnded { operation: operation.id, kind, result: result.without_console() };
        self.note_data(id, change, context);
        // After a recovery, the snapshot may long be complete.
        let may_be_complete =
            self.has(Feature::DataIdentity) && matches!(result, OperationResult::Cancelled(_));
        match (&operation.kind, &result) {
            (_, OperationResult::Succeeded) if self.is_tracked_backup(&operation) => {
                self.record_backup(Some(id), Ok(operation.copied.unwrap_or(context.at)), context);
                if let (OperationKind::Backup { uploaded, .. }, Some(protected)) =
                    (&operation.kind, self.data.protected.get_mut(id))
                {
                    let place = operation.node.zip(uploaded.as_ref().and_then(|uploaded| uploaded.medium));
                    protected.backups.local = place.map(|(node, medium)| LocalBackup { node, medium });
                }
            }
            (_, OperationResult::Failed(reason)) if self.is_tracked_backup(&operation) => {
                self.record_backup(Some(id), Err(reason.to_string()), context);
            }
            (OperationKind::Snapshot { name }, _)
                if !has_succeeded && operation.is_committed() && !may_be_complete =>
            {
                self.discard_snapshots(id, |known, _| known == name, context);
            }
            (OperationKind::Rehearsal { .. }, _) if self.has(Feature::Upkeep) => {
                self.record_verification(&operation, &result, context);
            }
            (OperationKind::Move(moved), _) if !operation.is_committed() => {
                self.discard_copy(&operation, moved);
            }
            _ => {}
        }
        if let Some(clone) = operation.clone_vm() {
            self.remove_clone(clone, context);
        }
        if operation.is_trial {
            self.end_trial_operation(&operation, &result, context);
        }
        operation.end = Some(OperationEnd { at: context.at, result });
        self.data.ended.push_back(operation);
        if self.data.ended.len() > OPERATIONS_KEPT {
            self.data.ended.pop_front();
        }
    }

    pub(super) fn cancel_operation(&mut self, id: &VmId, reason: &str, context: ApplyContext) {
        self.end_operation(id, OperationResult::Cancelled(reason.to_owned()), context);
    }

    /// Applies a host's report about the current phase. Progress causes no event, because there is much of it.
    pub(super) fn report_phase(
        &mut self,
        id: &VmId,
        status: &PhaseStatus,
        context: ApplyContext,
    ) -> Result<(), Refused> {
        let operation = self.data.operations.get_mut(id).ok_or(Refused::Outdated)?;
        match status {
            PhaseStatus::Running(progress) => {
                if operation.repository_in_use().is_some() && progress.bytes_per_second > 0 {
                    operation.error = None;
                }
                operation.progress = *progress;
            }
            PhaseStatus::Waiting(reason) => operation.error = Some(cut(reason)),
            PhaseStatus::Failed(reason) if operation.is_committed() => operation.error = Some(cut(reason)),
            PhaseStatus::Failed(reason) => {
                self.end_operation(id, OperationResult::Failed(reason.truncated(REASON_MAX_BYTES)), context);
            }
            PhaseStatus::Done(result) => self.finish_phase(id, result, context),
        }
        Ok(())
    }

    fn finish_phase(&mut self, id: &VmId, result: &PhaseResult, context: ApplyContext) {
        let Some(operation) = self.data.operations.get_mut(id) else { return };
        operation.error = None;
        if let Some(warning) = &result.warning {
            operation.warning = Some(cut(warning));
        }
        if operation.phase == OperationPhase::Copying {
            operation.copied = Some(context.at);
        }
        match (operation.phase, &mut operation.kind) {
            (_, OperationKind::Move(moved)) => {
                moved.downtime_ms = result.downtime_ms;
                self.advance_move(id, context);
            }
            (OperationPhase::Copying, OperationKind::Snapshot { .. }) => self.commit_snapshot(id, context),
            (OperationPhase::Copying, OperationKind::Export) => {
                self.enter_phase(id, OperationPhase::Sending, context);
            }
            (OperationPhase::Copying, OperationKind::Backup { .. }) => {
                self.enter_phase(id, OperationPhase::Uploading, context);
            }
            (OperationPhase::Copying, OperationKind::Restore { .. }) => {
                self.enter_phase(id, OperationPhase::Stopping, context);
            }
            (OperationPhase::Copying, OperationKind::Rehearsal { clone: Some(_) }) => {
                self.commit_clone(id, context);
            }
            (_, OperationKind::Rehearsal { clone: Some(clone) }) => {
                let vm = clone.clone();
                self.enter_phase(id, OperationPhase::Booting, context);
                self.note(context, EventKind::RestartRequested { vm });
            }
            (_, OperationKind::Backup { uploaded, .. }) => {
                *uploaded = result.uploaded.clone().filter(|uploaded| StoredBackup::is_id(&uploaded.id));
                self.end_operation(id, OperationResult::Succeeded, context);
            }
            (_, OperationKind::Restore { .. }) if operation.is_undo => {
                self.finish_undo(id, &result.missing, context);
            }
            (_, OperationKind::Restore { .. }) => self.finish_restore(id, &result.missing, context),
            _ => self.end_operation(id, OperationResult::Succeeded, context),
        }
    }

    /// Takes one step that needs no host. Returns whether there was one.
    pub(super) fn settle_operation(&mut self, id: &VmId, context: ApplyContext) -> bool {
        let Some(operation) = self.data.operations.get(id) else { return false };
        if let Some(result) = self.obstacle(operation) {
            self.end_operation(id, result, context);
            return true;
        }
        match operation.kind {
            OperationKind::Move(_) => return self.settle_move(id, context),
            OperationKind::Relocation { from } => return self.settle_relocation(id, from, context),
            _ => {}
        }
        match operation.phase {
            OperationPhase::Stopping if self.is_placed(id) => {
                self.stop_for_operation(id, context);
                return false;
            }
            OperationPhase::Preparing => {
                let is_ready = |export: &Operation| {
                    export.reader == Some(operation.id) && export.phase == OperationPhase::Sending
                };
                if !self.data.operations.values().any(is_ready) {
                    return false;
                }
                self.enter_phase(id, OperationPhase::Copying, context);
            }
            OperationPhase::Stopping if operation.is_restore() => self.commit_restore(id, context),
            OperationPhase::Stopping => self.enter_phase(id, OperationPhase::Copying, context),
            OperationPhase::Booting | OperationPhase::Removing => return self.settle_clone(id, context),
            _ => return false,
        }
        true
    }

    /// Ends the VM's placement, and leaves its desired state as it is. [`Self::held_by`] delays the next placement.
    pub(crate) fn stop_for_operation(&mut self, id: &VmId, context: ApplyContext) {
        let runs = |vm: &Vm| vm.run.host().is_some() && vm.wanted() && vm.restart == Restart::No;
        if self.vms.get(id).is_some_and(runs) && !self.fetches_before_trial(id) {
            // Only a stopped or deleted VM rejects a restart.
            drop(self.restart_vm(id, context));
        }
    }
}
