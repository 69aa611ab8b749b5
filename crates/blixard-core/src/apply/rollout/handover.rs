//! The stages of a [`Handover`].

use std::collections::BTreeSet;

use blixard_types::{GenerationNumber, VmId};

use crate::apply::ApplyContext;
use crate::model::data::{Trial, TrialStage};
use crate::model::{ClusterState, Deletion, Feature, Handover, HandoverStage, RolloutChange, StepPhase};

impl ClusterState {
    /// Records that an outgoing VM must stop before `successor` runs.
    pub(super) fn stop_for(&mut self, old: &VmId, successor: &VmId) {
        let own = self.rollouts.handovers.entry(old.clone()).or_default();
        own.successors.insert(successor.clone());
        own.is_exclusive = true;
    }

    /// Returns whether the record has changed.
    pub(super) fn settle_handover(&mut self, old: &VmId, context: ApplyContext) -> bool {
        let Some(before) = self.rollouts.handovers.get(old).cloned() else { return false };
        let mut own = before.clone();
        let is_open = matches!(own.stage, HandoverStage::Waiting | HandoverStage::Forward);
        if is_open && own.successors.iter().any(|id| self.has_failed_step(id)) {
            self.revert_handover(old, context);
            return true;
        }
        let has_turn = |id| self.open_step(id).is_none_or(|step| step.phase != StepPhase::Waiting);
        if own.stage == HandoverStage::Waiting && own.successors.iter().any(has_turn) {
            own.stage = HandoverStage::Forward;
        }
        if own.is_exclusive
            && matches!(own.stage, HandoverStage::Forward | HandoverStage::Done)
            && let Some(vm) = self.vms.get_mut(old).filter(|vm| !vm.rollout.held)
        {
            (vm.rollout.held, own.has_stopped) = (true, true);
            self.note_rollout(old, RolloutChange::GaveWay, context);
        }
        self.settle_heir(old, &mut own, context);
        let has_data = own.heir.is_none() || own.has_passed;
        if own.stage == HandoverStage::Forward
            && has_data
            && own.successors.iter().all(|id| self.open_step(id).is_none())
        {
            own.stage = HandoverStage::Done;
            if own.heir.is_some() {
                self.delete_outgoing(old, context);
            }
        }
        if !is_open {
            own.successors.retain(|id| self.still_takes_turns(old, id, &before));
        }
        self.store_handover(old, own, context);
        self.rollouts.handovers.get(old) != Some(&before)
    }

    /// Removes a record that has no more effect, and otherwise stops the successors that it blocks.
    fn store_handover(&mut self, old: &VmId, own: Handover, context: ApplyContext) {
        let is_gone = !self.vms.contains_key(old);
        // Without the old VM, there is nothing to return to.
        let is_final = is_gone && own.has_passed && !own.is_reverted();
        if is_final
            || !own.is_renaming()
                && (own.successors.is_empty() || is_gone && (own.heir.is_none() || !self.has_data(old)))
        {
            self.rollouts.handovers.remove(old);
            return;
        }
        let successors = own.successors.clone();
        self.rollouts.handovers.insert(old.clone(), own);
        for id in &successors {
            if self.blocker(id).is_some() {
                self.stop_for_operation(id, context);
            }
        }
    }

    /// Whether a successor must still be kept from running beside the old VM, once the handover has ended.
    fn still_takes_turns(&self, old: &VmId, id: &VmId, own: &Handover) -> bool {
        let Some(vm) = self.vms.get(id) else { return false };
        let mut specs = self.target_spec(vm).into_iter().chain(self.spec_that_runs(vm));
        own.heir.as_ref() == Some(id) || specs.any(|spec| self.excludes(old, spec))
    }

    /// Passes the data to the VM that should have it, once neither VM uses it.
    fn settle_heir(&mut self, old: &VmId, own: &mut Handover, context: ApplyContext) {
        let Some(heir) = own.heir.clone() else { return };
        let (from, to) = match (own.stage, own.has_passed) {
            (HandoverStage::Forward, false) => (old, &heir),
            (HandoverStage::Reverted, true) => (&heir, old),
            _ => return,
        };
        let is_used = |id| self.is_placed(id) && (own.is_exclusive || *id == heir);
        if is_used(from)
            || is_used(to)
            || !self.make_idle(from, context)
            || self.data.operations.contains_key(to)
        {
            return;
        }
        let trial = self.data.trials.remove(from);
        self.pass_data(from, to, context);
        own.has_passed = !own.has_passed;
        let next = if own.has_passed {
            let is_wanted = self.data.protected.get(to).is_some_and(|own| own.settings.rollback_data);
            is_wanted.then_some(Trial::new(GenerationNumber(0), TrialStage::Capturing))
        } else {
            let target = self.vms.get(to).map_or(GenerationNumber(0), |vm| vm.target);
            trial
                .as_ref()
                .and_then(Trial::needed_snapshot)
                .map(|name| Trial::new(target, TrialStage::Reverting(name.clone())))
        };
        self.data.trials.extend(next.map(|trial| (to.clone(), trial)));
    }

    /// Lets the old VM run again, once its successors have stopped and it has its data.
    pub(super) fn revert_handover(&mut self, old: &VmId, context: ApplyContext) {
        let Some(own) = self.rollouts.handovers.get_mut(old).filter(|own| !own.is_reverted()) else { return };
        own.stage = HandoverStage::Reverted;
        let successors = own.successors.clone();
        let has_stopped = std::mem::take(&mut own.has_stopped);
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
        for (old, own) in std::mem::take(&mut self.rollouts.handovers) {
            let Some(heir) = own.heir.filter(|_| own.stage != HandoverStage::Reverted) else { continue };
            self.vms.remove(&old);
            self.data.operations.remove(&heir);
            if let Some(volumes) = self.volumes.remove(&old) {
                self.volumes.insert(heir, volumes);
            }
        }
    }
}
