//! Applies the commands for operations, snapshots and backups.
//!
//! Many other commands can start, advance or end an operation, for example by stopping its VM. None of them knows that:
//! [`ClusterState::settle_operations`] derives the consequences from the state after every accepted command.

mod backup;
mod choice;
mod install;
mod moves;
mod operation;
mod recovery;
mod rehearsal;
mod rename;
mod shares;
mod snapshot;
mod trial;
pub(crate) mod volume;

use blixard_model::{DaemonId, NodeId, OperationId, VmId};

use super::state::{Attempt, Operation, OperationPhase, OperationResult};
use crate::apply::ApplyContext;
use crate::model::command::{DataCommand, DataReport, OperationRequest, Outcome, PhaseStatus};
use crate::model::rejection::{DataRejection as Refused, Rejection};
use crate::model::{ClusterState, DataChange, EventKind, Feature};

/// Maximum length of a reason from a host, in bytes.
const REASON_MAX_BYTES: usize = 2000;

fn cut(reason: &str) -> String {
    reason.get(..reason.floor_char_boundary(REASON_MAX_BYTES)).unwrap_or_default().to_owned()
}

/// Whether a host executes this phase of an operation now. Either host of a move may report a failure until the commit.
fn may_report(operation: &Operation, node: NodeId, phase: OperationPhase, status: &PhaseStatus) -> bool {
    let is_current = operation.phase == phase;
    match operation.pending_move() {
        Some(moved) if matches!(status, PhaseStatus::Failed(_)) => [moved.from, moved.to].contains(&node),
        Some(moved) if phase == OperationPhase::Preparing => is_current && node == moved.to,
        Some(moved) if phase == OperationPhase::Comparing => {
            is_current && [moved.from, moved.to].contains(&node)
        }
        Some(moved) => is_current && node == moved.from && moved.method.transfer_phases().contains(&phase),
        None => {
            let waits = matches!(
                phase,
                OperationPhase::Stopping | OperationPhase::Booting | OperationPhase::Removing
            );
            let is_early = phase == OperationPhase::Preparing && operation.is_restore();
            is_current && !waits && !is_early && operation.node == Some(node)
        }
    }
}

impl ClusterState {
    pub(crate) fn change_data(
        &mut self,
        command: &DataCommand,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        if !self.has(Feature::Operations) {
            return Err(Refused::Unsupported.into());
        }
        match command {
            DataCommand::Begin { vm, request: OperationRequest::Verify(download) } => {
                return self.begin_verification(vm, download, context);
            }
            DataCommand::Begin { vm, request: OperationRequest::Copy(request) } => {
                let (export, restore) = self.plan_copy(vm, request)?;
                self.begin_operation(export, context);
                return Ok(self.begin_operation(restore, context));
            }
            DataCommand::Begin { vm, request } => {
                let operation = self.plan_operation(vm, request)?;
                if operation.is_undo {
                    return Ok(self.end_stuck_restore(vm, context).unwrap_or_else(|| context.changed()));
                }
                self.check_rollback_with_data(&operation, context)?;
                if operation.as_move().is_some() {
                    self.take_epoch(vm);
                }
                return Ok(self.begin_operation(operation, context));
            }
            DataCommand::Cancel { operation, failure } => {
                self.cancel(*operation, failure.as_deref(), context)?;
            }
            DataCommand::Choose { vm, choice } => self.choose_data(vm, *choice, context)?,
            DataCommand::ReleaseShares { vm, to } => self.release_shares(vm, *to, context)?,
            DataCommand::DeleteSnapshot { vm, name } => return self.delete_snapshot(vm, name, context),
            DataCommand::Report { node, daemon, report } => {
                self.report_data(*node, *daemon, report, context)?;
            }
            DataCommand::MissBackup { vm, reason } => self.record_backup(Some(vm), Err(cut(reason)), context),
            DataCommand::MissVerification { vm, reason } => {
                if let Some(protected) = self.data.protected.get_mut(vm) {
                    protected.backups.verification =
                        Some(Attempt { at: context.at, error: Some(cut(reason)) });
                }
            }
            DataCommand::EndClusterRetention(error) => {
                self.data.cluster_backup.retention_error = error.as_deref().map(cut);
            }
            DataCommand::EndUpkeep { key, task, attempt } => self.record_upkeep(key, *task, attempt),
            DataCommand::EndClusterBackup(result) => {
                self.record_backup(None, result.as_ref().copied().map_err(|reason| cut(reason)), context);
            }
        }
        Ok(context.changed())
    }

    fn cancel(
        &mut self,
        id: OperationId,
        failure: Option<&str>,
        context: ApplyContext,
    ) -> Result<(), Refused> {
        let operation = self.data.operation(id).ok_or(Refused::UnknownOperation { operation: id })?;
        if operation.end.is_some() {
            return Err(Refused::Ended { operation: id });
        }
        if self.is_stuck(operation) {
            self.end_stuck_restore(&operation.vm.clone(), context);
            return Ok(());
        }
        if operation.is_committed() {
            return Err(Refused::Committed { operation: id });
        }
        let result = match failure {
            Some(reason) => OperationResult::Failed(cut(reason).into()),
            None => OperationResult::Cancelled("a user cancelled it".to_owned()),
        };
        let vm = operation.vm.clone();
        let is_backup = self.is_tracked_backup(operation);
        if is_backup {
            // Otherwise the schedule would repeat it at once.
            self.record_backup(Some(&vm), Err(format!("operation {id} was cancelled")), context);
        }
        self.end_operation(&vm, result, context);
        Ok(())
    }

    fn report_data(
        &mut self,
        node: NodeId,
        daemon: DaemonId,
        report: &DataReport,
        context: ApplyContext,
    ) -> Result<(), Rejection> {
        self.check_session(node, daemon)?;
        match report {
            DataReport::Inventory(images) => self.record_inventory(node, images, context),
            DataReport::Portable(directories) => self.record_portable(node, directories, context),
            DataReport::Imported(volume) => self.record_import(node, volume, context),
            DataReport::Measured { volume, size_mib, files } => {
                self.record_share_size(volume, node, *size_mib, *files, context)?;
            }
            DataReport::Filling { vm, size_mib } => self.grow_filling_volume(vm, node, *size_mib, context)?,
            DataReport::RbdGone { volume, instance } => {
                self.volume_gone(&volume.vm, &volume.name, node, *instance, context)?;
            }
            DataReport::SnapshotGone { vm, snapshot } => self.snapshot_gone(vm, snapshot, node, context)?,
            DataReport::Phase { operation, phase, status } => {
                let mut open = self.data.operations.values();
                let found = open.find(|open| open.id == *operation && may_report(open, node, *phase, status));
                let vm = found.ok_or(Refused::Outdated)?.vm.clone();
                if let (OperationPhase::Comparing, PhaseStatus::Done(result)) = (phase, status) {
                    self.compare_closure(&vm, node, result.closure_digest.ok_or(Refused::Outdated)?, context);
                } else {
                    self.report_phase(&vm, status, context)?;
                }
            }
        }
        Ok(())
    }

    pub(crate) fn note_data(&mut self, id: &VmId, change: DataChange, context: ApplyContext) {
        self.note(context, EventKind::Data { vm: id.clone(), change });
    }

    /// Takes every step of an operation or a trial that needs no host. They are the cluster's own decisions.
    /// Returns whether there were any.
    pub(crate) fn settle_operations(&mut self, context: ApplyContext) -> bool {
        let mut has_changed = false;
        let context = ApplyContext { by: None, ..context };
        let vms: Vec<VmId> = self.data.trials.keys().chain(self.data.operations.keys()).cloned().collect();
        for id in &vms {
            // Each step advances a trial or an operation, and both have few stages.
            while self.settle_trial(id, context) || self.settle_operation(id, context) {
                has_changed = true;
            }
        }
        has_changed
    }
}

#[cfg(test)]
mod tests;
