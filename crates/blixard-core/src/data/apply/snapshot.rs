//! Adds and deletes the records of snapshots.

use blixard_model::{NodeId, SnapshotName, VmId};

use super::ApplyContext;
use crate::data::state::{
    CopySource, Images, Operation, OperationKind, OperationPhase, Snapshot, SnapshotKey, SnapshotReason,
    TrialStage,
};
use crate::model::command::Outcome;
use crate::model::rejection::{DataRejection as Refused, Rejection};
use crate::model::{ClusterState, DataChange};

pub(super) fn snapshot_of(
    operation: &Operation,
    node: NodeId,
    volumes: Images,
    reason: SnapshotReason,
    context: ApplyContext,
) -> Snapshot {
    let Operation { id, generation, by, .. } = *operation;
    Snapshot {
        identities: operation.identities.clone(),
        origin: None,
        node,
        volumes,
        generation,
        taken: context.at,
        operation: id,
        by,
        reason,
        deleting: false,
        is_temporary: operation.is_temporary && reason == SnapshotReason::Update,
    }
}

impl ClusterState {
    /// Records a snapshot whose copies are complete. The host then moves them out of the work directory.
    pub(super) fn commit_snapshot(&mut self, id: &VmId, context: ApplyContext) {
        let Some(operation) = self.data.operations.get(id) else { return };
        let (OperationKind::Snapshot { name }, Some(node)) = (&operation.kind, operation.node) else {
            return;
        };
        let reason = if operation.is_trial { SnapshotReason::Update } else { SnapshotReason::Request };
        let snapshot = snapshot_of(operation, node, operation.volumes.clone(), reason, context);
        self.add_snapshot(id, name.clone(), snapshot);
        self.enter_phase(id, OperationPhase::Installing, context);
    }

    pub(super) fn add_snapshot(&mut self, id: &VmId, name: SnapshotName, snapshot: Snapshot) {
        self.data.snapshots.entry(id.clone()).or_default().insert(name, snapshot);
    }

    pub(super) fn delete_snapshot(
        &mut self,
        id: &VmId,
        name: &SnapshotName,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        if self.data.snapshots_of(id).any(|(known, snapshot)| known == name && snapshot.deleting) {
            return Ok(Outcome::Unchanged);
        }
        let snapshot = self.known_snapshot(id, name)?;
        let is_used = |open: &Operation| {
            open.id == snapshot.operation || open.source == CopySource::Snapshot { name: name.clone() }
        };
        if self.data.operations.get(id).is_some_and(is_used)
            || self.data.trials.get(id).is_some_and(|trial| {
                trial.snapshot() == Some(name) && !matches!(trial.stage, TrialStage::Unreverted(..))
            })
        {
            return Err(Refused::SnapshotInUse { vm: id.clone(), name: name.clone() }.into());
        }
        self.discard_snapshots(id, |known, _| known == name, context);
        Ok(context.changed())
    }

    /// Orders the hosts to delete the selected snapshots of a VM.
    pub(crate) fn discard_snapshots(
        &mut self,
        id: &VmId,
        select: impl Fn(&SnapshotName, &Snapshot) -> bool,
        context: ApplyContext,
    ) {
        let mut names = Vec::new();
        for (name, snapshot) in self.data.snapshots.get_mut(id).into_iter().flatten() {
            if !snapshot.deleting && select(name, snapshot) {
                snapshot.deleting = true;
                names.push(name.clone());
            }
        }
        for name in names {
            self.note_data(id, DataChange::SnapshotDeletionRequested { name }, context);
        }
    }

    pub(super) fn snapshot_gone(
        &mut self,
        id: &VmId,
        key: &SnapshotKey,
        node: NodeId,
        context: ApplyContext,
    ) -> Result<(), Refused> {
        let found = self.data.snapshots.get(id).and_then(|all| all.get(&key.name));
        found
            .filter(|found| found.deleting && (found.node, found.taken) == (node, key.taken))
            .ok_or(Refused::Outdated)?;
        self.forget_snapshot(id, &key.name, context);
        Ok(())
    }

    /// Forgets the snapshots on a node that has been removed.
    pub(crate) fn forget_snapshots_on(&mut self, node: NodeId, context: ApplyContext) {
        let all = self.data.snapshots.iter().flat_map(|(id, all)| all.iter().map(move |found| (id, found)));
        let there = all.filter(|(_, (_, snapshot))| snapshot.node == node);
        for (id, name) in there.map(|(id, (name, _))| (id.clone(), name.clone())).collect::<Vec<_>>() {
            self.forget_snapshot(&id, &name, context);
        }
    }

    fn forget_snapshot(&mut self, id: &VmId, name: &SnapshotName, context: ApplyContext) {
        if let Some(all) = self.data.snapshots.get_mut(id) {
            all.remove(name);
            if all.is_empty() {
                self.data.snapshots.remove(id);
            }
        }
        self.note_data(id, DataChange::SnapshotDeleted { name: name.clone() }, context);
    }
}
