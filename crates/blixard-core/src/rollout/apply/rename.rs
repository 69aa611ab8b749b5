//! A renamed VM keeps its generations, and a rollback to one of them renames it back.

use std::collections::BTreeMap;

use blixard_model::{GenerationNumber, Settings, VmId};

use super::record::new_step;
use crate::apply::ApplyContext;
use crate::deploy::apply::new_vm;
use crate::ingress::state::{Cover, Ingress, store};
use crate::model::rejection::{Rejection, RolloutRejection};
use crate::model::{
    ClusterState, Deletion, Deployment, Feature, FormerName, Generation, HandoverStage, Renamed, Run, Step,
    StepPhase, TaskRun, Unplaced, Vm,
};

impl ClusterState {
    /// The VM from which `id` is taking over by a rename.
    pub(super) fn rename_in_progress(&self, id: &VmId) -> Option<Renamed> {
        let (old, handover) =
            self.predecessors(id).find(|(_, handover)| handover.heir.as_ref() == Some(id))?;
        let is_open = matches!(handover.stage, HandoverStage::Waiting | HandoverStage::Forward);
        let generation = self.vms.get(old)?.target;
        (is_open && self.has(Feature::SettingsHistory)).then(|| Renamed { from: old.clone(), generation })
    }

    /// The generations of a VM, as they are stored under its next name.
    fn generations_to_pass(&self, old: &VmId) -> BTreeMap<GenerationNumber, Generation> {
        let mut generations = self.vms.get(old).map_or_default(|vm| vm.generations.clone());
        for generation in generations.values_mut() {
            generation.former.get_or_insert_with(|| {
                Box::new(FormerName { vm: old.clone(), workload: self.workload_of(old).clone() })
            });
        }
        generations
    }

    /// The ended runs of a task. One in progress stays with the old name.
    fn runs_to_pass(&self, old: &VmId) -> Vec<TaskRun> {
        let runs = self.vms.get(old).into_iter().flat_map(|vm| &vm.task.runs);
        runs.filter(|run| run.end.is_some()).cloned().collect()
    }

    /// Gives a VM that is about to be defined the history of its old name. The numbers stay the same, so a VM that is left
    /// from a failed rename loses its own if the old VM has been updated since.
    pub(crate) fn inherit_generations(&mut self, old: &VmId, new: &VmId, context: ApplyContext) {
        let generations = self.generations_to_pass(old);
        let runs = self.runs_to_pass(old);
        let Some((number, newest)) = generations.last_key_value() else { return };
        let is_outdated = |vm: &&mut Vm| {
            vm.generations.get(number).is_none_or(|known| known.revision != newest.revision)
                && (vm.generations.is_empty() || vm.rollout.held && vm.run.host().is_none())
        };
        if let Some(vm) = self.vms.get_mut(new).filter(is_outdated) {
            vm.generations = generations;
            vm.task.runs = runs;
            vm.target = GenerationNumber(0);
        }
        self.share_names(old, new, context);
    }

    /// A VM that is left from an undone rename must not be rolled back into the VM that it failed to replace.
    pub(super) fn drop_inherited_history(&mut self, id: &VmId) {
        let Some(vm) = self.vms.get_mut(id) else { return };
        let in_use = [Some(vm.target), vm.run.generation(), vm.booted];
        vm.generations
            .retain(|number, generation| generation.former.is_none() || in_use.contains(&Some(*number)));
        vm.task.runs.retain(|run| run.end.is_none() || vm.generations.contains_key(&run.generation));
    }

    /// A task that has succeeded does not run again if only its name changes.
    pub(crate) fn inherit_result(&mut self, id: &VmId, number: GenerationNumber) {
        let Some(old) = self.rename_in_progress(id).and_then(|renamed| self.vms.get(&renamed.from)) else {
            return;
        };
        let Run::Unplaced { why: Unplaced::Succeeded { at, generation } } = old.run else { return };
        let heir = self.vms.get(id);
        let is_same =
            heir.is_some_and(|vm| vm.run.host().is_none() && self.is_same_guest(vm, generation, number));
        if is_same && let Some(vm) = self.vms.get_mut(id) {
            vm.run = Run::Unplaced { why: Unplaced::Succeeded { at, generation: number } };
        }
    }

    /// Both names lead to both workloads, so that no client depends on the result of the rename.
    fn share_names(&mut self, old: &VmId, new: &VmId, context: ApplyContext) {
        let old = self.workload_of(old).clone();
        let new = self.workload_of(new).clone();
        let earlier = self.ingress.aliases.get(&old).cloned().unwrap_or_default();
        self.add_aliases(&new, earlier.into_iter().chain([old.clone()]), context);
        self.add_aliases(&old, [new], context);
    }

    /// The generations to which a rollback returns may call the other VMs of their flake by earlier names.
    pub(super) fn restore_aliases(&mut self, rollback: &Deployment, context: ApplyContext) {
        let steps = rollback.steps.iter();
        let revisions = steps.filter_map(|(id, step)| Some(self.generation(id, step.after).ok()?.revision));
        let Some(oldest) = revisions.min() else { return };
        let scope = self.flake_scope(rollback.vms());
        let mut aliases = Vec::new();
        for (id, vm) in
            self.vms.iter().filter(|(id, vm)| scope.contains(id) && vm.flake().matches(rollback.flake()))
        {
            let pairs = vm.generations.values().zip(vm.generations.values().skip(1));
            for (generation, _) in pairs.filter(|(_, next)| next.revision > oldest) {
                let former = generation.former.iter().map(|former| &former.workload);
                let names = former.chain(&self.settings_of(generation).data.renamed_from);
                aliases.extend(names.map(|name| (self.workload_of(id).clone(), name.clone())));
            }
        }
        for (workload, name) in aliases {
            self.add_aliases(&workload, [name], context);
        }
    }

    /// Turns the steps of a rollback into renames where their generations had another name, and that name is free.
    pub(super) fn restore_names(
        &mut self,
        record: &mut Deployment,
        context: ApplyContext,
    ) -> Result<(), Rejection> {
        let mut formers = BTreeMap::new();
        for (id, step) in &record.steps {
            let former = self.generation(id, step.after)?.former.clone();
            formers.entry(self.workload_of(id).clone()).or_insert(former);
        }
        for (workload, former) in formers {
            let Some(former) = former.filter(|former| former.workload != workload) else { continue };
            let Some(names) = self.former_names(&workload, &former, record) else { continue };
            let rules = self.rollouts.settings.get(&workload).cloned().unwrap_or_default();
            store(&mut self.rollouts.settings, &former.workload, rules);
            // The replicas share their ports and their quota, so all give way before any is checked.
            for (current, restored) in &names {
                self.begin_rename_back(current, restored)?;
            }
            let mut goal = None;
            for (current, restored) in names {
                let Some(step) = record.steps.remove(&current) else { continue };
                self.rename_back(&current, &restored, &former.workload, step.after, context)?;
                goal = Some(self.settings_of(self.generation(&restored, step.after)?).clone());
                let renamed = self.rename_in_progress(&restored);
                let step = Step { renamed, ..new_step(None, step.after, StepPhase::Waiting) };
                record.steps.insert(restored, step);
                record.removed.push(current);
            }
            self.share_guards(&workload, &former.workload, &goal.unwrap_or_default(), context);
        }
        Ok(())
    }

    /// Fails while a deployment renames the VM. Aborting that one undoes the rename.
    pub(super) fn check_no_open_rename(&self, id: &VmId) -> Result<(), RolloutRejection> {
        let heir = self.rename_of(id).and_then(|(_, handover)| handover.heir.as_ref());
        match heir.and_then(|heir| self.latest_step(heir)) {
            Some((number, record, step)) if record.is_open() && step.renamed.is_some() => {
                Err(RolloutRejection::RenameInProgress { vm: id.clone(), number })
            }
            _ => Ok(()),
        }
    }

    /// The earlier name of each VM of a workload, if all of them go back and can have it.
    fn former_names(
        &self,
        workload: &VmId,
        former: &FormerName,
        record: &Deployment,
    ) -> Option<BTreeMap<VmId, VmId>> {
        let mut names = BTreeMap::new();
        for (id, vm) in self.vms_of_workload(workload).filter(|(_, vm)| vm.deletion == Deletion::Keep) {
            let index = id.name().as_str().strip_prefix(workload.name().as_str())?;
            let restored: VmId = format!("{}{index}", former.workload).parse().ok()?;
            // The old VM may still be shutting down, or be left from a rollback that has failed.
            let is_predecessor = self.predecessors(id).any(|(old, _)| *old == restored);
            let is_left = self.is_left_by_rename(id, &restored);
            let is_free =
                !self.has_data(&restored) && (is_predecessor || is_left || !self.vms.contains_key(&restored));
            let has_same_form = vm.rollout.group.is_some() == (former.vm != former.workload);
            if !is_free || !has_same_form || !record.steps.contains_key(id) {
                return None;
            }
            names.insert(id.clone(), restored);
        }
        let is_left = |holder: &VmId| names.keys().any(|id| self.is_left_by_rename(id, holder));
        let is_held = self
            .vms_of_workload(&former.workload)
            .any(|(holder, vm)| vm.deletion == Deletion::Keep && !is_left(holder));
        (!is_held).then_some(names)
    }

    /// Whether `heir` is the stopped VM that an undone rename of `id` has left.
    fn is_left_by_rename(&self, id: &VmId, heir: &VmId) -> bool {
        let handover = self.rollouts.handovers.get(id).filter(|handover| handover.is_reverted());
        handover.is_some_and(|handover| handover.heir.as_ref() == Some(heir))
            && self.vms.get(heir).is_some_and(|vm| vm.rollout.held && vm.run.host().is_none())
    }

    fn begin_rename_back(&mut self, current: &VmId, restored: &VmId) -> Result<(), Rejection> {
        self.check_rename(current, restored, self.existing_vm(current)?.flake())?;
        self.rollouts.handovers.remove(restored);
        self.rollouts.handovers.remove(current);
        self.begin_rename(current, restored);
        Ok(())
    }

    fn rename_back(
        &mut self,
        current: &VmId,
        restored: &VmId,
        workload: &VmId,
        goal: GenerationNumber,
        context: ApplyContext,
    ) -> Result<(), Rejection> {
        let present = self.existing_vm(current)?.clone();
        let definition = self.definition_of(restored, self.generation(current, goal)?)?;
        if self.excludes(current, &definition.spec) {
            self.stop_for(current, restored);
        }
        let mut vm =
            self.vms.remove(restored).unwrap_or_else(|| new_vm(present.source.clone(), self.retired_epoch));
        self.check_definitions(&[definition])?;
        vm.generations = self.generations_to_pass(current);
        vm.task.runs = self.runs_to_pass(current);
        vm.target = GenerationNumber(0);
        vm.named = present.named;
        vm.desired = present.desired;
        vm.deletion = Deletion::Keep;
        vm.rollout.held = true;
        vm.rollout.group = (workload != restored).then(|| workload.clone());
        self.vms.insert(restored.clone(), vm);
        self.set_target(restored, goal, context);
        self.settle_data_settings(restored, context);
        self.pass_protection(current, restored, context);
        self.share_names(current, restored, context);
        Ok(())
    }

    /// Gives each workload of a rename that goes back the guards of the other. They stay if the rollback is aborted.
    fn share_guards(&mut self, current: &VmId, restored: &VmId, goal: &Settings, context: ApplyContext) {
        let routes = Ingress::of(restored, goal);
        let mut exposures = self.ingress.exposures(&routes, Cover::AnyGuard);
        exposures.retain(|exposure| exposure.from == *current || exposure.from == *restored);
        self.ingress.routed.remove(restored);
        self.ingress.set_routes(restored, &Settings::default());
        self.ingress.revision = context.revision;
        // The guards that this rollback has just given back are not in force yet.
        for guard in self.ingress.kept.get(current).cloned().unwrap_or_default() {
            guard.add_to(self.ingress.kept.entry(restored.clone()).or_default());
        }
        let returning = routes.exposures(&self.ingress, Cover::AnyGuard);
        exposures.extend(returning.into_iter().filter(|exposure| exposure.to == *current));
        self.keep_guards(exposures);
    }
}
