//! `update.rollbackData`: a snapshot before a new generation starts, and its restore if that is never healthy.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::{GenerationNumber, SnapshotName, VmId};

use super::ApplyContext;
use crate::data::state::{
    CopySource, Hold, Operation, OperationKind, OperationPhase, OperationResult, Snapshot, SnapshotReason,
    Trial, TrialStage,
};
use crate::model::rejection::Rejection;
use crate::model::{ClusterState, DataChange, Deletion, Desired, EventKind, Feature, Generation, Rollback};

impl ClusterState {
    /// Called when the VM's target changes from `from` to `to`. A trial that is already in progress continues, because
    /// its snapshot has the last data that a healthy generation wrote.
    pub(crate) fn begin_trial(&mut self, id: &VmId, from: GenerationNumber, to: GenerationNumber) {
        let has_good_data = self.was_healthy(id, from) || (from.0 == 0 && self.returns_with_new_code(id, to));
        if self.wants_trial(id, to) && to > from && has_good_data && !self.was_healthy(id, to) {
            self.data.trials.entry(id.clone()).or_insert(Trial::new(from, TrialStage::Capturing));
        }
    }

    /// Whether a VM that was deleted starts on its kept volumes with another runner. One that is held waits for a restore.
    fn returns_with_new_code(&self, id: &VmId, to: GenerationNumber) -> bool {
        let Some(generation) = self.vms.get(id).and_then(|vm| vm.generations.get(&to)) else { return false };
        let mut uses = self.volumes_of(id).filter_map(|(_, volume)| volume.last_use.as_ref());
        !self.data.holds.contains_key(id) && uses.any(|last| last.runner != generation.closure.root)
    }

    fn was_healthy(&self, id: &VmId, number: GenerationNumber) -> bool {
        let generation = self.vms.get(id).and_then(|vm| vm.generations.get(&number));
        generation.is_some_and(Generation::was_healthy)
    }

    /// Takes one step of the VM's trial. Returns whether there was one.
    pub(super) fn settle_trial(&mut self, id: &VmId, context: ApplyContext) -> bool {
        let Some(trial) = self.data.trials.get(id).cloned() else { return false };
        let node = self.created_images(id, |_| true).ok().map(|(node, _)| node);
        let has_snapshot = |name| self.data.snapshot(id, name).is_some_and(|found| Some(found.node) == node);
        let has_data = node.is_some() && trial.snapshot().is_none_or(has_snapshot);
        let target = match self.vms.get(id) {
            Some(vm) if vm.deletion == Deletion::Keep && has_data => vm.target,
            _ => return self.abandon_trial(id, context),
        };
        let is_back = target <= trial.from;
        let has_left = is_back || trial.tried.is_some_and(|tried| tried != target);
        let is_started = self.vms.get(id).is_some_and(|vm| vm.desired == Desired::Running);
        let reverting =
            |name: &SnapshotName| Some(Trial { stage: TrialStage::Reverting(name.clone()), ..trial });
        match &trial.stage {
            TrialStage::Capturing if is_back || self.starts_on_import(id) => {
                self.set_trial(id, None, context)
            }
            TrialStage::Testing(name) if has_left => self.set_trial(id, reverting(name), context),
            TrialStage::Testing(_)
                if self.has(Feature::DataIdentity) && trial.tried.is_none() && self.is_placed(id) =>
            {
                self.set_trial(id, Some(Trial { tried: Some(target), ..trial.clone() }), context)
            }
            TrialStage::Unreverted(name, failed) => {
                // An operator's own restore ends the trial, and must not be cancelled for it.
                let is_restoring = self.data.operations.get(id).is_some_and(Operation::is_restore);
                (is_started || *failed != target)
                    && !is_restoring
                    && self.set_trial(id, reverting(name), context)
            }
            TrialStage::Testing(_) => self.was_healthy(id, target) && self.end_trial(id, context),
            TrialStage::Capturing if !self.is_on_trial(id) => false,
            TrialStage::Capturing | TrialStage::Reverting(_) if self.trial_awaits_host(id) => {
                self.withdraw_trial_operation(id, context)
            }
            TrialStage::Capturing | TrialStage::Reverting(_) => self.run_trial_operation(id, &trial, context),
        }
    }

    /// Ends a trial that has no result. Always returns true.
    pub(super) fn abandon_trial(&mut self, id: &VmId, context: ApplyContext) -> bool {
        if self.has(Feature::DataIdentity)
            && let Some(name) = self.data.trials.get(id).and_then(Trial::needed_snapshot).cloned()
            && self.keep_snapshot(id, &name)
        {
            self.hold(id, Hold::UnfinishedUpdate(name), context);
        }
        self.end_trial(id, context)
    }

    /// Always returns true.
    fn end_trial(&mut self, id: &VmId, context: ApplyContext) -> bool {
        self.discard_snapshots(id, |_, snapshot| snapshot.is_temporary, context);
        self.set_trial(id, None, context)
    }

    /// Ends a trial because an operator restores other data. Its snapshot may be the last copy of the earlier data.
    pub(super) fn supersede_trial(&mut self, id: &VmId) {
        self.data.trials.remove(id);
        for snapshot in self.data.snapshots.get_mut(id).into_iter().flat_map(BTreeMap::values_mut) {
            snapshot.is_temporary &= snapshot.deleting;
        }
    }

    /// Like [`Self::supersede_trial`], but the restored data gets a snapshot before a generation that is still unproven starts on it.
    pub(super) fn restart_trial(&mut self, id: &VmId) {
        let from = self.data.trials.get(id).map(|trial| trial.from);
        self.supersede_trial(id);
        if let Some((from, vm)) = from.zip(self.vms.get(id))
            && self.has(Feature::AutoRollbackData)
        {
            self.begin_trial(id, from, vm.target);
        }
    }

    /// Keeps a snapshot until a user deletes it. Returns whether it exists.
    fn keep_snapshot(&mut self, id: &VmId, name: &SnapshotName) -> bool {
        let found = self.data.snapshots.get_mut(id).and_then(|all| all.get_mut(name));
        let Some(snapshot) = found.filter(|snapshot| !snapshot.deleting) else { return false };
        snapshot.reason = SnapshotReason::Request;
        snapshot.is_temporary = false;
        true
    }

    /// Always returns true.
    fn set_trial(&mut self, id: &VmId, trial: Option<Trial>, context: ApplyContext) -> bool {
        if let Some(trial) = trial {
            self.data.trials.insert(id.clone(), trial);
        } else if self.data.trials.remove(id).is_some() {
            self.note_data(id, DataChange::TrialEnded, context);
        }
        true
    }

    fn run_trial_operation(&mut self, id: &VmId, trial: &Trial, context: ApplyContext) -> bool {
        match self.data.operations.get(id) {
            Some(open) if open.is_trial || open.is_committed() => {
                // The host must not switch the generation within the current placement.
                self.stop_for_operation(id, context);
                return false;
            }
            Some(_) => self.cancel_operation(id, "a deployment changed the VM", context),
            None if self.awaits_volume_rename(id) => return false,
            None => match self.plan_trial_operation(id, trial) {
                Ok(operation) => {
                    drop(self.begin_operation(Operation { is_trial: true, ..operation }, context));
                }
                Err(rejection) => self.fail_trial(id, &rejection.stored_summary(), context),
            },
        }
        true
    }

    /// Cancels the trial's operation, but keeps the trial, which begins it again. Returns whether there was one.
    fn withdraw_trial_operation(&mut self, id: &VmId, context: ApplyContext) -> bool {
        let open = self.data.operations.get_mut(id).filter(|open| open.is_trial && !open.is_committed());
        let Some(open) = open else { return false };
        open.is_trial = false;
        self.cancel_operation(id, "its host is lost", context);
        true
    }

    /// The trial's snapshot, or the revert to it.
    fn plan_trial_operation(&self, id: &VmId, trial: &Trial) -> Result<Operation, Rejection> {
        if let Some(name) = trial.snapshot() {
            return self.plan_revert(id, name);
        }
        let (node, volumes) = self.created_images(id, |_| true)?;
        self.check_host_version(node)?;
        let kind = OperationKind::Snapshot { name: self.free_snapshot_name(id, "before-update")? };
        let phase = OperationPhase::Stopping;
        let generation = Some(trial.from).filter(|from| from.0 > 0);
        let operation = Operation {
            phase,
            node: Some(node),
            identities: self.identities_of(id, &volumes),
            volumes,
            generation,
            is_temporary: self.has_automatic_trials(id),
            ..self.new_operation(id, kind, CopySource::Stopped)
        };
        if operation.is_temporary {
            return Ok(operation);
        }
        let snapshots = self.data.snapshots_of(id).map(|(_, snapshot)| snapshot);
        let earlier = snapshots.filter(|old| old.reason == SnapshotReason::Update && !old.deleting);
        self.check_space(&operation, operation.size_mib(), earlier.map(Snapshot::counted_mib).sum())?;
        Ok(operation)
    }

    /// No limit refuses a revert.
    fn plan_revert(&self, id: &VmId, name: &SnapshotName) -> Result<Operation, Rejection> {
        let snapshot = self.known_snapshot(id, name)?;

        let kind = OperationKind::Restore { kept: None, generation: None };
        let operation = self.operation_on_snapshot(id, kind, name, snapshot)?;
        let volumes = self.restored_images(id, snapshot.node, &operation.volumes)?;
        Ok(Operation { volumes, is_temporary: snapshot.is_temporary, ..operation })
    }

    pub(super) fn end_trial_operation(
        &mut self,
        operation: &Operation,
        result: &OperationResult,
        context: ApplyContext,
    ) {
        let id = &operation.vm;
        let Some(trial) = self.data.trials.get(id).cloned() else { return };
        if let Some(reason) = result.reason() {
            return self.fail_trial(id, reason, context);
        }
        let (reason, name) = match (&operation.kind, trial.snapshot()) {
            (OperationKind::Snapshot { name }, _) => (SnapshotReason::Update, name.clone()),
            (_, Some(name)) => (SnapshotReason::Revert, name.clone()),
            (_, None) => return,
        };
        // An earlier snapshot may be the last copy of data that the volumes no longer have.
        let current = operation
            .identities
            .iter()
            .flat_map(|(name, identity)| self.names_of(id, name).map(|name| (name.clone(), *identity)));
        let current: BTreeSet<_> = current.collect();
        let is_covered = |old: &Snapshot| {
            old.identities.iter().all(|(name, identity)| current.contains(&(name.clone(), *identity)))
        };
        let is_replaced = |old: &Snapshot| old.reason == reason && old.operation != operation.id;
        self.discard_snapshots(id, |_, old| is_replaced(old) && is_covered(old), context);
        // After a revert, a later deployment may already have set another new generation.
        let goes_on = self.vms.get(id).is_some_and(|vm| vm.target > trial.from);
        if goes_on {
            self.set_trial(id, Some(Trial::new(trial.from, TrialStage::Testing(name))), context);
        } else {
            self.end_trial(id, context);
        }
    }

    /// Without a snapshot, the new generation must not start. Without the restore, the old one must not.
    fn fail_trial(&mut self, id: &VmId, reason: &str, context: ApplyContext) {
        let Some(trial) = self.data.trials.get(id).cloned() else { return };
        self.set_trial(id, None, context);
        let Some(from) = self.vms.get(id).map(|vm| vm.target) else { return };
        if let Some(name) = trial.snapshot() {
            drop(self.set_desired(id, Desired::Stopped, context));
            let failed = format!("the VM is stopped, because snapshot {name} was not restored: {reason}");
            if self.has(Feature::DataIdentity) && self.keep_snapshot(id, name) {
                let stage = TrialStage::Unreverted(name.clone(), from);
                self.set_trial(id, Some(Trial { stage, ..trial }), context);
                self.fail_open_step(id, failed.clone());
            }
            if let Some(rollback) = self.vms.get_mut(id).and_then(|vm| vm.rollback.as_mut()) {
                rollback.reason = format!("{failed}; {}", rollback.reason);
            }
            return;
        }
        let opt_out =
            if self.has_automatic_trials(id) { "; to update without it, set that to `false`" } else { "" };
        self.set_target(id, trial.from, context);
        let reason = format!(
            "it was not started, because the snapshot for `update.rollbackData` failed: {reason}{opt_out}"
        );
        if trial.from.0 == 0 {
            // The data returns to its old name. If it has none, the VM must still not start on it.
            self.fail_open_step(id, reason);
            return self.vms.get_mut(id).into_iter().for_each(|vm| vm.rollout.held = true);
        }
        if let Some(vm) = self.vms.get_mut(id) {
            vm.rollback = Some(Rollback { from, reason: reason.clone() });
        }
        self.note(context, EventKind::Rollback { vm: id.clone(), from, to: trial.from, reason });
    }
}
