//! What a failure or an abort does to the other steps of a deployment.

use std::collections::BTreeSet;

use blixard_model::settings::OnFailure;
use blixard_model::{GenerationNumber, VmId};

use super::undo::has_succeeded;
use crate::ingress::state::Cover;
use crate::model::{Cause, ClusterState, Failure, Feature, HealthHistory, Step, StepPhase, Vm};

/// The VMs that are reverted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// The group or VM that has failed.
    Workload,
    Deployment,
}

impl ClusterState {
    /// Whether a failure of this VM can change other steps of its deployment.
    pub(super) fn affects_others(&self, number: u64, id: &VmId) -> bool {
        let deployment = self.rollouts.deployments.get(&number);
        self.workload_of(id) != id
            || deployment.is_some_and(|record| record.on_failure == OnFailure::RevertAll)
    }

    /// Fails the VM's step, if it is in progress.
    pub(crate) fn fail_open_step(&mut self, id: &VmId, reason: String) {
        let is_current = |step: &Step| {
            !step.is_finished()
                && (step.renamed.is_some() || step.goal() == self.vms.get(id).map(|vm| vm.target))
        };
        if let Some((number, ..)) = self.latest_step(id).filter(|(_, _, step)| is_current(step)) {
            self.fail_step(number, id, Cause::Reported(reason));
        }
    }

    pub(super) fn fail_step(&mut self, number: u64, id: &VmId, cause: Cause) {
        let workload =
            self.members_of(self.workload_of(id)).into_iter().map(|(id, _)| id.clone()).collect::<Vec<_>>();
        let Some(deployment) = self.rollouts.deployments.get_mut(&number) else { return };
        self.unsettled.extend(workload.iter().cloned());
        let Some(step) = deployment.steps.get_mut(id) else { return };
        deployment.failure.get_or_insert_with(|| Failure::Vm { vm: id.clone(), cause: cause.clone() });
        let was_reverting = step.reverts;
        let has_run = step.phase != StepPhase::Waiting;
        step.phase = if has_run || was_reverting { StepPhase::Failed } else { StepPhase::Skipped };
        step.cause = Some(cause);
        if was_reverting {
            // The earlier generation does not work either, so leave the other replicas as they are.
            for other in &workload {
                if let Some(step) =
                    deployment.steps.get_mut(other).filter(|step| step.phase == StepPhase::Waiting)
                {
                    step.phase = StepPhase::Skipped;
                }
            }
        } else if deployment.on_failure == OnFailure::RevertAll {
            let all: Vec<VmId> = deployment.steps.keys().cloned().collect();
            self.revert(number, &all, Scope::Deployment);
        } else {
            self.revert(number, &workload, Scope::Workload);
        }
    }

    /// Reverts a deployment. If it is already being reverted, leaves the VMs as they are.
    pub(super) fn abort(&mut self, number: u64) {
        let Some(deployment) = self.rollouts.deployments.get_mut(&number) else { return };
        deployment.failure.get_or_insert(Failure::Aborted);
        let is_reverting = deployment.steps.values().all(|step| step.is_finished() || step.reverts);
        let all: Vec<VmId> = deployment.steps.keys().cloned().collect();
        self.unsettled.extend(all.iter().cloned());
        if !is_reverting {
            self.revert(number, &all, Scope::Deployment);
        }
        let deployment = self.rollouts.deployments.get_mut(&number);
        let steps = deployment.into_iter().flat_map(|record| record.steps.values_mut());
        for step in steps.filter(|step| !step.is_finished() && (is_reverting || !step.reverts)) {
            step.phase = if step.phase == StepPhase::Waiting { StepPhase::Skipped } else { StepPhase::Done };
        }
        // A VM that cannot go back would otherwise lose its earlier guards when the deployment ends.
        let staying = all.iter().filter(|id| {
            self.open_step(id).is_some_and(|step| !step.reverts && step.phase == StepPhase::Done)
        });
        let staying: BTreeSet<_> = staying.map(|id| self.workload_of(id)).collect();
        let mut exposures = self.ingress.exposures(&self.ingress, Cover::AnyGuard);
        exposures.retain(|exposure| staying.contains(&exposure.to));
        self.keep_guards(exposures);
    }

    /// Skips those of `vms` that have not been updated, and sends the others back where that is possible.
    fn revert(&mut self, number: u64, vms: &[VmId], scope: Scope) {
        let step_of =
            |id: &VmId| self.latest_step(id).filter(|(latest, _, step)| *latest == number && !step.reverts);
        let is_update = vms.iter().filter_map(step_of).any(|(_, _, step)| step.is_update());
        let changed = |id: &VmId| {
            let vm = self.vms.get(id)?;
            let step = step_of(id)?.2.clone();
            let back = Step { phase: StepPhase::Waiting, reverts: true, ..step.clone() };
            // An earlier deployment, which this one took over, may have updated the VM already.
            let is_displaced = step.before.is_some_and(|before| before != vm.target)
                || step.renamed.is_some() && !vm.rollout.held;
            let step = match step.phase {
                StepPhase::Waiting | StepPhase::Skipped
                    if is_displaced && self.may_revert(id, vm, &step, scope, is_update) =>
                {
                    back
                }
                StepPhase::Waiting => Step { phase: StepPhase::Skipped, ..step },
                StepPhase::Skipped | StepPhase::Superseded => return None,
                // The VM's automatic rollback has already chosen a generation.
                _ if vm.target != step.after && step.renamed.is_none() => {
                    Step { before: Some(vm.target), ..back }
                }
                _ if self.may_revert(id, vm, &step, scope, is_update) => back,
                _ if step.cause.is_none()
                    && step.before.is_some_and(|before| self.has_outlived_trial(id, vm, before)) =>
                {
                    let reason = format!(
                        "not reverted, because generation {} may have migrated its data; if the earlier code can read that, run \
                         `blixard vm rollback {id}`",
                        vm.target
                    );
                    Step { cause: Some(Cause::Reported(reason)), ..step }
                }
                _ => return None,
            };
            Some((id.clone(), step))
        };
        let changed: Vec<(VmId, Step)> = vms.iter().filter_map(changed).collect();
        for (id, step) in changed {
            // A generation that was healthy only briefly must not become the target of a later rollback.
            let proven = self.confirmed_generations(&id, &step);
            let generations = self.vms.get_mut(&id).into_iter().flat_map(|vm| &mut vm.generations);
            let is_undone = |number| {
                step.reverts
                    && step.earlier_generation() < Some(number)
                    && number <= step.after
                    && !proven.contains(&number)
            };
            for (_, generation) in generations.filter(|(number, _)| is_undone(**number)) {
                generation.health_history = HealthHistory::None;
            }
            if let Some(known) = self.step_mut(number, &id) {
                *known = step;
            }
        }
    }

    /// The generations besides the step's own with which a deployment has succeeded. After a manual rollback, they lie
    /// between the step's two generations.
    fn confirmed_generations(&self, id: &VmId, reverted: &Step) -> BTreeSet<GenerationNumber> {
        if !self.has(Feature::SettingsHistory) {
            return BTreeSet::new();
        }
        let succeeded = self.rollouts.deployments.values().filter(|record| has_succeeded(record));
        let steps = succeeded.filter_map(|record| record.steps.get(id)).filter(|step| !step.deleted);
        steps.map(|step| step.after).filter(|&number| number != reverted.after).collect()
    }

    fn may_revert(&self, id: &VmId, vm: &Vm, step: &Step, scope: Scope, is_update: bool) -> bool {
        if self.runs_once(vm) {
            return false;
        }
        let Some(spec) = self.target_spec(vm) else { return false };
        let is_wanted =
            scope == Scope::Deployment || (is_update && self.is_rolled(id) && spec.update.rollback);
        let Some(before) = step.before else { return is_wanted || self.predecessors(id).next().is_some() };
        if self.has_outlived_trial(id, vm, before) {
            return false;
        }
        let Some(before) = vm.generations.get(&before) else { return false };
        // The new generation may have changed the data on a volume that the old one does not expect.
        let has_volumes =
            self.specs.get(&before.spec).is_some_and(|then| self.has_volumes_for_rollback(id, then, spec));
        let is_proven = scope == Scope::Deployment || before.was_healthy();
        is_wanted && has_volumes && is_proven
    }
}
