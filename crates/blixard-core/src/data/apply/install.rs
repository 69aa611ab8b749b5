//! The commit of a restore: the copies become the VM's volumes, and the replaced images a snapshot.
//!
//! A user can end a committed restore that its host cannot finish. Its VM then starts only on the whole earlier data, or on
//! an operator's choice.

use blixard_model::{Epoch, NodeId, VmId, VolumeName};

use super::ApplyContext;
use crate::data::state::{
    CopySource, Hold, Operation, OperationKind, OperationPhase, OperationResult, Snapshot, SnapshotReason,
};
use crate::model::command::Outcome;
use crate::model::rejection::Rejection;
use crate::model::{ClusterState, Creation, Feature, Run, Unplaced, Volume};

impl ClusterState {
    /// Fails before anything is copied if the VM cannot return to the restore's generation.
    pub(super) fn check_rollback_with_data(
        &self,
        operation: &Operation,
        context: ApplyContext,
    ) -> Result<(), Rejection> {
        match operation.kind {
            OperationKind::Restore { generation: Some(_), .. } => {
                self.clone().return_to_generation(operation, context)
            }
            _ => Ok(()),
        }
    }

    fn return_to_generation(
        &mut self,
        operation: &Operation,
        context: ApplyContext,
    ) -> Result<(), Rejection> {
        let OperationKind::Restore { generation: Some(generation), .. } = operation.kind else {
            return Ok(());
        };
        let id = &operation.vm;
        let context = ApplyContext { by: operation.by.or(context.by), ..context };
        self.undo_generation(id, Some(generation), context)?;
        // The step may wait for its turn, but no other generation may start on this data.
        if self.vms.get(id).is_some_and(|vm| vm.target != generation) {
            self.set_target(id, generation, context);
        }
        Ok(())
    }

    /// Called once the VM has no placement.
    pub(super) fn commit_restore(&mut self, id: &VmId, context: ApplyContext) {
        if let Err(rejection) = self.try_commit_restore(id, context) {
            self.end_operation(id, OperationResult::Failed(rejection.stored_summary().into()), context);
        }
    }

    fn try_commit_restore(&mut self, id: &VmId, context: ApplyContext) -> Result<(), Rejection> {
        let Some(mut operation) = self.data.operations.get(id).cloned() else { return Ok(()) };
        let Some(node) = operation.node else { return Ok(()) };
        operation.volumes = self.restored_images(id, node, &operation.volumes)?;
        self.check_complete(&operation, node)?;
        let replaced = self.replaced_images(&operation);
        let records = self.volumes_of(id).filter(|(name, _)| replaced.contains_key(*name));
        let identities = records
            .filter_map(|(name, volume)| Some((name.clone(), volume.before_import.or(volume.identity)?)))
            .collect();
        let (prefix, reason) = if operation.is_trial {
            ("failed-update", SnapshotReason::Revert)
        } else {
            ("before-restore", SnapshotReason::Restore)
        };
        let name = self.free_snapshot_name(id, prefix)?;
        let vm = self.vms.get(id);
        let rollback = if operation.is_trial { vm.and_then(|vm| vm.rollback.as_ref()) } else { None };
        let tried = self.data.trials.get(id).and_then(|trial| trial.tried);
        let writer = tried.or(rollback.map(|rollback| rollback.from)).or(vm.map(|vm| vm.target));
        self.return_to_generation(&operation, context)?;
        if !operation.is_trial {
            let needed_choice = self.awaits_data_choice(id);
            self.restart_trial(id);
            self.clear_hold(id);
            // The end of the restore removes this hold. A return to the earlier data does not.
            if needed_choice && self.has(Feature::RestoreChecks) {
                self.data.holds.insert(id.clone(), Hold::InterruptedRestore);
            }
        }
        let elsewhere =
            self.volumes_of(id).filter(|(_, volume)| volume.stored_on().is_some_and(|host| host != node));
        let elsewhere: Vec<VolumeName> = elsewhere.map(|(name, _)| name.clone()).collect();
        self.abandon(id, &elsewhere, context);
        self.record_volumes(id, node, &mut operation);
        if let (OperationKind::Restore { kept, .. }, false) = (&mut operation.kind, replaced.is_empty()) {
            *kept = Some(name.clone());
            let snapshot = super::snapshot::snapshot_of(&operation, node, replaced, reason, context);
            self.add_snapshot(id, name, Snapshot { generation: writer, identities, ..snapshot });
        }
        self.data.operations.insert(id.clone(), operation);
        self.enter_phase(id, OperationPhase::Installing, context);
        Ok(())
    }

    /// Records that the images are the volumes of a VM without a placement, and sets their instances.
    pub(super) fn record_volumes(&mut self, id: &VmId, node: NodeId, operation: &mut Operation) {
        let images = &mut operation.volumes;
        let is_new = |name: &VolumeName| self.volume_record(id, name).is_none();
        let fresh = if images.keys().any(is_new) { self.take_epoch(id) } else { Epoch(0) };
        for (name, image) in images {
            let known = self.volume_record(id, name);
            image.instance = known.map_or(fresh, |record| record.instance);
            let record = Volume {
                rbd: known.map_or_else(|| self.new_rbd_name(id, name, fresh), |record| record.rbd.clone()),
                identity: operation.identities.get(name).copied().or_else(|| self.new_identity(id)),

                measured_mib: known.and_then(|record| record.measured_mib),
                measured_files: known.and_then(|record| record.measured_files),
                last_use: known.and_then(|record| record.last_use.clone()),
                ..Volume::new(node, image.clone(), Creation::Created)
            };
            self.volumes.entry(id.clone()).or_default().insert(name.clone(), record);
        }
    }

    /// Uses up an epoch that no placement of this VM has had or will have.
    pub(super) fn take_epoch(&mut self, id: &VmId) -> Epoch {
        let last = self.vms.get_mut(id).map_or(&mut self.retired_epoch, |vm| &mut vm.last_epoch);
        *last = last.next();
        *last
    }

    pub(super) fn finish_restore(&mut self, id: &VmId, missing: &[VolumeName], context: ApplyContext) {
        if let Some(Operation { kind: OperationKind::Restore { kept, .. }, .. }) =
            self.data.operations.get_mut(id)
            && let Some(name) = kept.clone()
            && let Some(snapshot) = self.data.snapshots.get_mut(id).and_then(|all| all.get_mut(&name))
        {
            snapshot.volumes.retain(|volume, _| !missing.contains(volume));
            if snapshot.volumes.is_empty() {
                (*kept, snapshot.deleting) = (None, true);
            }
        }
        self.data.holds.remove(id);
        self.forget_failures(id);
        self.end_operation(id, OperationResult::Succeeded, context);
    }

    /// The replaced data may be why a service has failed. A task would run again.
    fn forget_failures(&mut self, id: &VmId) {
        let clears_status = self.has(Feature::RestoreChecks);
        if self.vms.get(id).is_some_and(|vm| !self.is_task(vm))
            && let Some(vm) = self.vms.get_mut(id)
        {
            vm.reset_failures();
            // Otherwise the command that waits for the restore would show the earlier failure as its result.
            if clears_status && matches!(vm.run, Run::Unplaced { why: Unplaced::Failed { .. } }) {
                vm.run = Run::Unplaced { why: Unplaced::Stopped };
            }
        }
    }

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
            if let Some(record) = self.volume_record_mut(id, name) {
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
