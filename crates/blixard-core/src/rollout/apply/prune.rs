//! The last step of a deployment: deletes the VMs that its flake no longer defines, or keeps them.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::VmId;

use crate::apply::ApplyContext;
use crate::model::command::Outcome;
use crate::model::{ClusterState, Deletion, Failure, Files, RolloutChange, StepPhase};

impl ClusterState {
    /// Takes the steps that pruning and renames need after a command. Returns whether there were any.
    pub(crate) fn settle_names(&mut self, context: ApplyContext) -> bool {
        let context = ApplyContext { by: None, ..context };
        let mut has_changed = false;
        for old in self.rollouts.handovers.keys().cloned().collect::<Vec<_>>() {
            has_changed |= self.settle_handover(&old, context);
        }
        self.settle_domains(context);
        self.settle_holds(context);
        has_changed | self.settle_pruned(context) | self.settle_volume_names(context)
    }

    fn settle_pruned(&mut self, context: ApplyContext) -> bool {
        let numbers: BTreeSet<u64> = self.rollouts.pruned.values().copied().collect();
        let verdicts: BTreeMap<u64, bool> =
            numbers.into_iter().filter_map(|number| Some((number, self.may_prune(number)?))).collect();
        let due: Vec<_> =
            self.rollouts.pruned.extract_if(.., |_, number| verdicts.contains_key(number)).collect();
        for (id, number) in &due {
            let by = self.rollouts.deployments.get(number).and_then(|record| record.by);
            if verdicts.get(number) != Some(&true)
                || !self.delete_outgoing(id, ApplyContext { by, ..context })
            {
                self.record_kept(id, context);
            }
        }
        !due.is_empty()
    }

    /// Whether every VM of a deployment has succeeded, there or in a deployment that took it over. `None` until that is known.
    fn may_prune(&self, number: u64) -> Option<bool> {
        let Some(record) = self.rollouts.deployments.get(&number) else { return Some(false) };
        if record.is_open() || record.steps.keys().any(|id| self.open_step(id).is_some()) {
            return None;
        }
        let is_aborted = record.failure == Some(Failure::Aborted);
        Some(!is_aborted && !record.steps.keys().any(|id| self.has_failed_step(id)))
    }

    /// Whether the VM is deleted, or its latest deployment has failed or was undone.
    pub(super) fn has_failed_step(&self, id: &VmId) -> bool {
        self.vms.get(id).is_none_or(|vm| vm.deletion == Deletion::Requested)
            || self.latest_step(id).is_some_and(|(_, record, step)| {
                record.kind.is_rollback() && step.renamed.is_none()
                    || step.reverts
                    || step.is_finished() && step.phase != StepPhase::Done
            })
    }

    /// This fails only while a lost host may write to the VM's shared volume.
    pub(super) fn delete_outgoing(&mut self, id: &VmId, context: ApplyContext) -> bool {
        if self.vms.get(id).is_none_or(|vm| vm.deletion == Deletion::Requested) {
            return true;
        }
        self.withdraw_from_clients(id, context);
        self.delete_vm(id, Files::Keep, context).is_ok()
    }

    pub(super) fn record_kept(&mut self, id: &VmId, context: ApplyContext) {
        let mut records = self.rollouts.deployments.values_mut().rev();
        let latest = records.find(|record| record.vms().any(|known| known == id));
        if let Some(record) = latest.filter(|record| record.removed.contains(id)) {
            record.removed.retain(|removed| removed != id);
            record.kept.push(id.clone());
        }
        self.note_rollout(id, RolloutChange::Kept, context);
    }

    pub(super) fn make_room(&mut self, vms: &[VmId], successor: &VmId, context: ApplyContext) -> Outcome {
        let waits =
            !self.is_placed(successor) && self.open_step(successor).is_some_and(|step| !step.is_finished());
        if !waits || self.is_outgoing(successor) || !vms.iter().all(|id| self.is_outgoing(id)) {
            return Outcome::Unchanged;
        }
        for old in vms {
            self.stop_for(old, successor);
        }
        context.changed()
    }
}
