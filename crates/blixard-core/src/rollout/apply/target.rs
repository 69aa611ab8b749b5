//! Makes a stored generation the target of its VM. The cluster may have changed since the generation was deployed, so
//! the checks of a deployment run again.

use blixard_model::{GenerationNumber, VmId};

use super::ApplyContext;
use crate::fencing::apply::set_partition_rule;
use crate::model::rejection::{Rejection, RolloutRejection};
use crate::model::{ClusterState, Feature, Generation, RolloutChange, Run, Unplaced};
use crate::scheduler::frozen;

impl ClusterState {
    /// Starts a step. Without a goal, the VM is stopped.
    pub(super) fn start_goal(
        &mut self,
        id: &VmId,
        goal: Option<GenerationNumber>,
        context: ApplyContext,
    ) -> Result<(), Rejection> {
        let target = self.vms.get(id).map(|vm| vm.target);
        let new = if goal == target { None } else { goal };
        let leaving = new.map(|goal| self.check_target(id, goal, context)).transpose()?;
        if let Some(vm) = self.vms.get_mut(id) {
            vm.rollout.held = goal.is_none();
        }
        self.rollouts.withdrawn.remove(id);
        if let Some(goal) = new {
            self.set_target(id, goal, context);
        } else {
            self.track_generation(id, self.schedule_of(id).as_ref(), context);
        }
        self.allocate_addresses([id]);
        self.note_rollout(id, RolloutChange::Started, context);
        self.leave_hosts(&leaving.unwrap_or_default(), context);
        Ok(())
    }

    /// Returns the VM if it must leave its host for this generation.
    fn check_target(
        &self,
        id: &VmId,
        goal: GenerationNumber,
        context: ApplyContext,
    ) -> Result<Vec<VmId>, Rejection> {
        let generation = self.generation(id, goal)?;
        // Several checks visit every VM. Skip them in the common case that only the runner changes.
        if !self.changes_spec(id, goal) {
            return Ok(Vec::new());
        }
        let leaving = self.check_definitions(&[self.definition_of(id, generation)?])?;
        if !leaving.is_empty() {
            let mut then = self.clone();
            then.set_target(id, goal, context);
            frozen::destinations(&then, &leaving, context.at)?;
        }
        Ok(leaving)
    }

    /// Whether a generation needs something else of the cluster than the VM's target does.
    pub(super) fn changes_spec(&self, id: &VmId, goal: GenerationNumber) -> bool {
        let both = self.vms.get(id).and_then(|vm| vm.target_generation().zip(vm.generations.get(&goal)));
        both.is_none_or(|(now, then)| now.spec != then.spec || now.system != then.system)
    }

    pub(super) fn generation(
        &self,
        id: &VmId,
        generation: GenerationNumber,
    ) -> Result<&Generation, RolloutRejection> {
        let found = self.vms.get(id).and_then(|vm| vm.generations.get(&generation));
        found.ok_or_else(|| RolloutRejection::UnknownGeneration { vm: id.clone(), generation })
    }

    /// Points a VM at one of its generations.
    pub(crate) fn set_target(&mut self, id: &VmId, number: GenerationNumber, context: ApplyContext) {
        if self.has(Feature::SettingsHistory)
            && self.open_step(id).is_some_and(|step| step.goal() == Some(number))
        {
            // The rules below read the settings in force.
            self.settle_data_settings(id, context);
        }
        if self.vms.get(id).is_some_and(|vm| vm.target != number && self.is_same_guest(vm, vm.target, number))
        {
            return self.set_equivalent_target(id, number);
        }
        let schedule = self.schedule_of(id);
        let spec = self.generation(id, number).ok().and_then(|generation| self.specs.get(&generation.spec));
        let Some(spec) = spec.cloned() else { return };
        let rule = self.partition_rule(id, &spec, self.placed_on(id));
        let Some(vm) = self.vms.get_mut(id) else { return };
        set_partition_rule(vm, rule);
        let before = vm.target;
        (vm.target, vm.preparing, vm.rollback) = (number, None, None);
        // Failures of other generations do not count against this one.
        vm.reset_failures();
        self.rollouts.withdrawn.remove(id);
        self.restore_name(id);
        self.grow_volumes(id, &spec);
        if !self.vms.get(id).is_some_and(|vm| self.can_adopt(vm, number)) {
            self.begin_trial(id, before, number);
        }
        self.track_generation(id, schedule.as_ref(), context);
    }

    /// Only the settings change, so the VM keeps its run, its result, its failures and a copy in progress.
    fn set_equivalent_target(&mut self, id: &VmId, number: GenerationNumber) {
        let Some(vm) = self.vms.get_mut(id) else { return };
        let before = std::mem::replace(&mut vm.target, number);
        vm.rollback = None;
        // A move keeps the generation for which its target host was prepared.
        let operation = self.data.operations.get_mut(id);
        let operation = operation.filter(|operation| operation.as_move().is_none() && !operation.is_trial);
        let tried = self.data.trials.get_mut(id).map(|trial| &mut trial.tried);
        for generation in operation.map(|operation| &mut operation.generation).into_iter().chain(tried) {
            if *generation == Some(before) {
                *generation = Some(number);
            }
        }
        if let Some(run) = vm.task.current_mut().filter(|run| run.generation == before) {
            run.generation = number;
        }
        if let Run::Unplaced {
            why: Unplaced::Succeeded { generation, .. } | Unplaced::Failed { generation, .. },
        } = &mut vm.run
            && *generation == before
        {
            *generation = number;
        }
    }

    /// Gives these VMs the goals of their steps at once. Only for the copy of the state on which a dry run works.
    pub(crate) fn skip_turns<'a>(&mut self, vms: impl IntoIterator<Item = &'a VmId>) {
        for id in vms {
            let Some((_, deployment, step)) = self.latest_step(id) else { continue };
            let context = self.latest_context(deployment.started);
            if self.is_pending(id, step) {
                let goal = step.goal();
                if let Some(second) = self.spare_name(id)
                    && self.rollouts.surges.remove(id).is_some()
                {
                    self.vms.remove(&second);
                }
                // The deployment was accepted, so its checks have passed on this state.
                drop(self.start_goal(id, goal, context));
            }
        }
    }
}
