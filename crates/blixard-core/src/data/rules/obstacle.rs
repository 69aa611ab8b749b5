//! What ends an operation early. A stop, a deployment, a drain and a failover never wait for an uncommitted one.

use crate::data::state::{CopySource, Operation, OperationKind, OperationPhase, OperationResult};
use crate::model::{ClusterState, Deletion, Desired, Feature, Presence, Run, Vm, VolumeDisposition};

impl ClusterState {
    /// The result of an operation that cannot continue.
    pub(crate) fn obstacle(&self, operation: &Operation) -> Option<OperationResult> {
        if let Some(moved) = operation.pending_move() {
            return self.move_conflict(operation, moved);
        }
        if matches!(operation.kind, OperationKind::Relocation { .. }) {
            return None;
        }
        if let Some(result) = self.result_of_copy(operation) {
            return Some(result);
        }
        if let Some(node) = operation.node {
            let Some(host) = self.nodes.get(&node) else {
                return Some(OperationResult::Failed("its host was removed".into()));
            };
            // A restore may have replaced only some images, and the VM of a trial cannot run elsewhere anyway.
            let waits = operation.is_trial
                || operation.is_rename()
                || operation.is_restore() && operation.is_committed();
            if host.presence != Presence::Present && !waits && operation.phase != OperationPhase::Removing {
                return Some(OperationResult::Failed(format!("its host {} is lost", host.name).into()));
            }
        }
        let reason = self.conflict(operation)?;
        Some(OperationResult::Cancelled(match &operation.kind {
            OperationKind::Restore { kept: Some(name), .. } if self.has(Feature::DataIdentity) => {
                format!("{reason}; snapshot {name} lacks the images that were not replaced yet")
            }
            _ => reason.to_owned(),
        }))
    }

    fn conflict(&self, operation: &Operation) -> Option<&'static str> {
        let id = &operation.vm;
        let is_installing = operation.phase == OperationPhase::Installing;
        let needs_volumes = operation.reads_volumes()
            || is_installing && !matches!(operation.kind, OperationKind::Snapshot { .. });
        if needs_volumes && !self.has_volumes_of(operation) {
            return Some("a volume was deleted or abandoned");
        }
        if operation.is_committed() {
            return None;
        }
        if operation.is_trial && !self.data.trials.contains_key(id) {
            return Some("its update has ended");
        }
        if let CopySource::Snapshot { name } = &operation.source
            && self.data.snapshot(id, name).is_none()
        {
            return Some("its snapshot is being deleted");
        }
        if !operation.reads_volumes() && !operation.is_restore() {
            return None;
        }
        let generation = operation.generation?;
        let Some(vm) = self.vms.get(id).filter(|vm| vm.deletion == Deletion::Keep) else {
            return Some("the VM was deleted");
        };
        match operation.source {
            _ if vm.target != generation && !operation.is_trial => Some("a deployment changed the VM"),
            CopySource::Running { epoch } => {
                let is_placed = matches!(vm.run, Run::Placed { epoch: current, .. } if current == epoch);
                (!is_placed || !vm.should_keep_placement()).then(|| why_ending(vm))
            }
            _ => None,
        }
    }

    /// Whether the volumes that the operation reads or installs still have their records.
    pub(super) fn has_volumes_of(&self, operation: &Operation) -> bool {
        let clone = if operation.is_committed() { operation.clone_vm() } else { None };
        let owner = clone.unwrap_or(&operation.vm);
        operation.volumes.iter().all(|(name, image)| {
            self.volume_record(owner, name).is_some_and(|record| {
                record.instance == image.instance && record.disposition == VolumeDisposition::Keep
            })
        })
    }
}

pub(super) fn why_ending(vm: &Vm) -> &'static str {
    match vm.desired {
        Desired::Stopped => "the VM was stopped",
        Desired::Running if vm.moves_from.is_some() => "the VM's host is being drained",
        Desired::Running if vm.run.host().is_some() => "the VM is being restarted",
        Desired::Running => "the VM has exited",
    }
}
