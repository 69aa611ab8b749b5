//! The stages of a [`Handover`].

use std::collections::BTreeSet;

use blixard_model::{GenerationNumber, VmId};

use crate::apply::ApplyContext;
use crate::data::state::{Trial, TrialStage};
use crate::model::{ClusterState, Deletion, Feature, Handover, HandoverStage, RolloutChange, StepPhase};

impl ClusterState {
    /// Records that an outgoing VM must stop before `successor` runs.
    pub(super) fn stop_for(&mut self, old: &VmId, successor: &VmId) {
        let handover = self.rollouts.handovers.entry(old.clone()).or_default();
        handover.successors.insert(successor.clone());
        handover.is_exclusive = true;
    }

    /// Returns whether the record has changed.
    pub(super) fn settle_handover(&mut self, old: &VmId, context: ApplyContext) -> bool {
        let Some(before) = self.rollouts.handovers.get(old).cloned() else { return false };
        let mut handover = before.clone();
        let is_open = matches!(handover.stage, HandoverStage::Waiting | HandoverStage::Forward);
        if is_open && handover.successors.iter().any(|id| self.has_failed_step(id)) {
            self.revert_handover(old, context);
            return true;
        }
        let has_turn = |id| self.open_step(id).is_none_or(|step| step.phase != StepPhase::Waiting);
        if handover.stage == HandoverStage::Waiting && handover.successors.iter().any(has_turn) {
            handover.stage = HandoverStage::Forward;
        }
        if handover.is_exclusive
            && matches!(handover.stage, HandoverStage::Forward | HandoverStage::Done)
            && let Some(vm) = self.vms.get_mut(old).filter(|vm| !vm.rollout.held)
        {
            (vm.rollout.held, handover.has_stopped) = (true, true);
            self.note_rollout(old, RolloutChange::GaveWay, context);
        }
        self.settle_heir(old, &mut handover, context);
        let has_data = handover.heir.is_none() || handover.has_passed;
        if handover.stage == HandoverStage::Forward
            && has_data
            && handover.successors.iter().all(|id| self.open_step(id).is_none())
        {
            handover.stage = HandoverStage::Done;
            if handover.heir.is_some() {
                self.delete_outgoing(old, context);
            }
        }
        if !is_open {
            handover.successors.retain(|id| self.is_still_exclusive(old, id, &before));
        }
        self.store_handover(old, handover, context);
        self.rollouts.handovers.get(old) != Some(&before)
    }

    /// Removes a record that has no more effect, and otherwise stops the successors that it blocks.
    fn store_handover(&mut self, old: &VmId, handover: Handover, context: ApplyContext) {
        let is_gone = !self.vms.contains_key(old);
        // Without the old VM, there is nothing to return to.
        let is_final = is_gone && handover.has_passed && !handover.is_reverted();
        if is_final
            || !handover.is_renaming()
                && (handover.successors.is_empty()
                    || is_gone && (handover.heir.is_none() || !self.has_data(old)))
        {
            self.rollouts.handovers.remove(old);
            return;
        }
        let successors = handover.successors.clone();
        self.rollouts.handovers.insert(old.clone(), handover);
        for id in &successors {
            if self.blocker(id).is_some() {
                self.stop_for_operation(id, context);
            }
        }
    }

    /// Whether a successor must still be kept from running beside the old VM, once the handover has ended.
    fn is_still_exclusive(&self, old: &VmId, id: &VmId, handover: &Handover) -> bool {
        let Some(vm) = self.vms.get(id) else { return false };
        let mut specs = self.target_spec(vm).into_iter().chain(self.spec_that_runs(vm));
        handover.heir.as_ref() == Some(id) || specs.any(|spec| self.excludes(old, spec))
    }

    /// Passes the data to the VM that should have it, once neither VM uses it.
    fn settle_heir(&mut self, old: &VmId, handover: &mut Handover, context: ApplyContext) {
        let Some(heir) = handover.heir.clone() else { return };
        let (from, to) = match (handover.stage, handover.has_passed) {
            (HandoverStage::Forward, false) => (old, &heir),
            (HandoverStage::Reverted, true) => (&heir, old),
            _ => return,
        };
        let is_used = |id| self.is_placed(id) && (handover.is_exclusive || *id == heir);
        if is_used(from)
            || is_used(to)
            || !self.prepare_rename(from, context)
            || self.data.operations.contains_key(to)
        {
            return;
        }
        let trial = self.data.trials.remove(from);
        self.pass_data(from, to, context);
        handover.has_passed = !handover.has_passed;
        let next = if handover.has_passed {
            self.data.has_trials(to).then_some(Trial::new(GenerationNumber(0), TrialStage::Capturing))
        } else {
            let target = self.vms.get(to).map_or(GenerationNumber(0), |vm| vm.target);
            let snapshot = trial.as_ref().and_then(Trial::needed_snapshot);
            snapshot.map(|name| Trial::new(target, TrialStage::Reverting(name.clone())))
        };
        self.data.trials.extend(next.map(|trial| (to.clone(), trial)));
    }

    /// Lets the old VM run again, once its successors have stopped and it has its data.
    pub(super) fn revert_handover(&mut self, old: &VmId, context: ApplyContext) {
        let Some(handover) = self.rollouts.handovers.get_mut(old).filter(|handover| !handover.is_reverted())
        else {
            return;
        };
        handover.stage = HandoverStage::Reverted;
        let successors = handover.successors.clone();
        let has_stopped = std::mem::take(&mut handover.has_stopped);
        if has_stopped && let Some(vm) = self.vms.get_mut(old) {
            vm.rollout.held = false;
        }
        if !self.is_pruned_without(old, &successors) {
            self.rollouts.pruned.remove(old);
            if !self.has(Feature::SettingsHistory)
                || self.vms.get(old).is_some_and(|vm| vm.deletion == Deletion::Keep)
            {
                self.record_kept(old, context);
            }
        } else if has_stopped {
            // It serves again until it is pruned, and the network map learns that only from an event.
            self.note_rollout(old, RolloutChange::Kept, context);
        }
        // A host that was told to stop the VM may already have done so.
        if self.blocker(old).is_some() {
            self.stop_for_operation(old, context);
        }
        for id in &successors {
            if !self.has_failed_step(id) {
                self.fail_open_step(id, format!("{old} keeps its place"));
            }
        }
    }

    /// Whether a later deployment prunes the old VM and has none of its successors, so that their result does not matter.
    fn is_pruned_without(&self, old: &VmId, successors: &BTreeSet<VmId>) -> bool {
        let pruner = self.rollouts.pruned.get(old).and_then(|number| self.rollouts.deployments.get(number));
        self.has(Feature::SettingsHistory)
            && pruner.is_some_and(|record| !successors.iter().any(|id| record.steps.contains_key(id)))
    }

    /// Completes the handovers at once. Only for the copy of the state on which a dry run works.
    pub(crate) fn skip_handovers(&mut self) {
        for (old, handover) in std::mem::take(&mut self.rollouts.handovers) {
            if handover.is_reverted() {
                continue;
            }
            let Some(heir) = handover.heir else { continue };
            self.vms.remove(&old);
            self.data.operations.remove(&heir);
            if let Some(volumes) = self.volumes.remove(&old) {
                self.volumes.insert(heir, volumes);
            }
        }
    }
}
