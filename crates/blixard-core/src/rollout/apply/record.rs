//! Creates and ends the records of deployments.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use blixard_model::settings::OnFailure;
use blixard_model::{GenerationNumber, VmId};

use super::ApplyContext;
use crate::model::command::{Deploy, DeployedVm, VmChange};
use crate::model::{
    ClusterState, DataChange, Deployment, DeploymentEnd, DeploymentKind, DeploymentResult, Failure, Feature,
    FlakeIdentity, RolloutChange, Step, StepPhase, Vm,
};
use crate::rollout::rules::order;

pub(super) const fn new_step(
    before: Option<GenerationNumber>,
    after: GenerationNumber,
    phase: StepPhase,
) -> Step {
    Step {
        before,
        after,
        phase,
        reverts: false,
        deleted: false,
        cause: None,
        is_settings_only: false,
        renamed: None,
        released: None,
    }
}

pub(super) fn new_record(
    kind: DeploymentKind,
    flake: FlakeIdentity<'_>,
    context: ApplyContext,
) -> Deployment {
    Deployment {
        kind,
        source: flake.source.clone(),
        named: flake.named.cloned(),
        commit: None,
        by: context.by,
        started: context.at,
        revision: context.revision,
        on_failure: OnFailure::default(),
        paused: false,
        promoted: BTreeSet::new(),
        failure: None,
        end: None,
        steps: BTreeMap::new(),
        removed: Vec::new(),
        kept: Vec::new(),
        notes: Vec::new(),
        is_resolved: false,
        guard_wait: None,
        has_later_records: false,
    }
}

impl ClusterState {
    /// The generation that each VM of a deployment would be reverted to. A deployment that replaces an unfinished one
    /// inherits its starting point, so that it never reverts to a generation that had not succeeded.
    pub(crate) fn starting_points(&self, deploy: &Deploy) -> Vec<Option<GenerationNumber>> {
        let unfinished = self.unfinished_workloads();
        deploy.vm_ids().map(|id| self.starting_point(id, &unfinished)).collect()
    }

    pub(super) fn starting_point<'a>(
        &self,
        id: &VmId,
        unfinished: &impl Deref<Target = BTreeSet<&'a VmId>>,
    ) -> Option<GenerationNumber> {
        let vm = self.vms.get(id).filter(|vm| !vm.rollout.held || self.is_scaled_to_zero(id))?;
        match self.revert_point(id) {
            Some(point) if unfinished.contains(self.workload_of(id)) => Some(point),
            _ => Some(vm.target),
        }
    }

    /// Whether a held VM is the replica that keeps its group's generations, which a revert or a rollback can return to.
    fn is_scaled_to_zero(&self, id: &VmId) -> bool {
        self.has(Feature::SettingsHistory)
            && self
                .latest_step(id)
                .is_some_and(|(_, record, step)| record.kind == DeploymentKind::Scale && !step.reverts)
    }

    /// The workloads that a deployment in progress may still update or revert. The set is computed on first use, because
    /// that visits every open step, and only VMs that have an open step need it.
    pub(super) fn unfinished_workloads(&self) -> impl Deref<Target = BTreeSet<&VmId>> {
        LazyCell::new(|| {
            let open = self.rollouts.deployments.values().filter(|record| record.is_open());
            let steps =
                open.flat_map(|record| record.steps.iter().map(|(id, step)| (id, step, record.on_failure)));
            let unfinished = steps
                .filter(|(_, step, on_failure)| !step.is_finished() || *on_failure == OnFailure::RevertAll);
            unfinished.map(|(id, ..)| self.workload_of(id)).collect()
        })
    }

    /// Records a deployment whose generations have been added, unless it changes nothing, and starts its first VMs.
    pub(crate) fn record_deploy(
        &mut self,
        deploy: &Deploy,
        deployed: &[DeployedVm],
        before: &[Option<GenerationNumber>],
        mut removed: Vec<VmId>,
        context: ApplyContext,
    ) {
        let needed = order::prerequisites(self);
        let unfinished = self.unfinished_workloads();
        let outgoing = self.newly_outgoing(&deploy.rollout.data);
        let mut steps = BTreeMap::new();
        let mut changes = !removed.is_empty() || !outgoing.is_empty();
        for (entry @ DeployedVm { vm: id, generation, change }, &before) in deployed.iter().zip(before) {
            let open = match self.open_step(id) {
                Some(step) if unfinished.contains(self.workload_of(id)) => Some(step),
                _ => None,
            };
            let same = open.filter(|step| step.after == *generation && !step.reverts);
            let same = same.filter(|step| !matches!(step.phase, StepPhase::Failed | StepPhase::Skipped));
            // A deployment that has failed or goes back confirms no settings, so joining it would not do.
            let starts_anew = self.has(Feature::SettingsHistory)
                && *change != VmChange::Unchanged
                && self.has_gone_back(id);
            let same = if starts_anew { None } else { same };
            let is_held = self.vms.get(id).is_some_and(|vm| vm.rollout.held);
            let cancels = open.is_some_and(|step| self.is_pending(id, step));
            let is_rolled = self.is_rolled(id);
            let step = match same {
                // The deployment continues the unfinished one, so that both are one rollout with one result.
                Some(step)
                    if is_rolled
                        || needed.contains(id)
                        || step.phase == StepPhase::Waiting
                        || self.awaits_confirmation(id) =>
                {
                    step.clone()
                }
                None if *change != VmChange::Unchanged
                    || is_held
                    || cancels
                    || !outgoing.is_empty() && self.must_prove(id) =>
                {
                    changes = true;
                    self.first_step(entry, before, context)
                }
                _ => continue,
            };
            steps.insert(id.clone(), step);
        }
        drop(unfinished);
        for id in &removed {
            if self.vms.get(id).is_some_and(|vm| vm.run.host().is_none() && !vm.is_retiring()) {
                self.forget(id, context);
            }
        }
        if changes {
            removed.extend(outgoing);
            let notes = deploy.rollout.data.notes.clone();
            for note in notes.iter().filter(|note| note.is_warning) {
                self.note_data(&note.vm, DataChange::Warning { text: note.text.clone() }, context);
            }
            let commit = deploy.rollout.commit.clone();
            let on_failure = deploy.rollout.on_failure;
            let record = new_record(DeploymentKind::Deploy, self.flake_of(deploy), context);
            self.open_deployment(Deployment { commit, on_failure, steps, removed, notes, ..record }, context);
        } else if self.has(Feature::SettingsHistory) {
            self.resolve_failure(deploy);
        }
    }

    fn first_step(
        &self,
        deployed: &DeployedVm,
        before: Option<GenerationNumber>,
        context: ApplyContext,
    ) -> Step {
        let DeployedVm { vm: id, generation, change } = deployed;
        let renamed = self.rename_in_progress(id);
        // Until a rename has ended, the way back leads to the old VM.
        let before = if renamed.is_some() { None } else { before };
        let mut step = Step { renamed, ..new_step(before, *generation, StepPhase::Waiting) };
        let Some(vm) = self.vms.get(id) else { return step };
        step.is_settings_only = *change == VmChange::Changed
            && before.is_some_and(|before| self.is_same_guest(vm, before, *generation));

        if vm.target == *generation && !vm.rollout.held && (step.is_settings_only || !self.is_rolled(id)) {
            step.phase = StepPhase::Started { at: context.at, stuck: false };
        }
        step
    }

    /// A deployment that changes nothing has no record. It still ends the problem of its flake's last failure, if it defines
    /// the failed VMs as they have worked before.
    fn resolve_failure(&mut self, deploy: &Deploy) {
        let defined: BTreeSet<_> = deploy.vms.iter().map(|definition| &definition.vm).collect();
        let is_fixed = |(id, step): (&VmId, &Step)| {
            let is_working = |vm: &Vm| {
                defined.contains(id) && vm.failure().is_none() && (!vm.wanted() || !self.must_prove(id))
            };
            step.cause.is_none()
                || step.deleted
                || self.vms.get(id).is_none_or(|vm| vm.rollout.held || is_working(vm))
        };
        let scope = self.flake_scope(defined.iter().copied());
        let latest = self.rollouts.deployments.iter().rfind(|(_, record)| {
            record.flake().matches(self.flake_of(deploy)) && record.vms().any(|id| scope.contains(id))
        });
        let fixed = latest
            .filter(|(_, record)| record.failure.is_some() && record.steps.iter().all(is_fixed))
            .map(|(number, _)| *number);
        if let Some(record) = fixed.and_then(|number| self.rollouts.deployments.get_mut(&number)) {
            record.is_resolved = true;
        }
    }

    /// Whether a VM's workload has rollout settings, so that the VM waits for its turn.
    pub(crate) fn is_rolled(&self, id: &VmId) -> bool {
        self.rollouts.settings.contains_key(self.future_workload(id))
    }

    pub(super) fn next_deployment(&self) -> u64 {
        let last = self.rollouts.deployments.keys().next_back().copied();
        last.unwrap_or_default().max(self.rollouts.forgotten) + 1
    }

    /// Adds a record, which takes its VMs over from earlier deployments.
    pub(super) fn open_deployment(&mut self, deployment: Deployment, context: ApplyContext) {
        let number = self.next_deployment();
        // A deployment that only removes VMs ends at once.
        let is_leaving = |id: &VmId| self.is_outgoing(id) || self.vms.get(id).is_some_and(Vm::is_retiring);
        let mut waits = deployment.removed.iter().any(is_leaving);
        for (id, step) in &deployment.steps {
            let earlier = self.vms.get_mut(id).and_then(|vm| vm.rollout.deployment.replace(number));
            let earlier = earlier.and_then(|earlier| self.rollouts.deployments.get_mut(&earlier));
            // If this record has the starting point of a finished step, the earlier one is no point to return to.
            let is_inherited =
                |old: &Step| old.phase == StepPhase::Done && !old.reverts && old.before == step.before;
            let old = earlier.filter(|record| record.is_open()).and_then(|record| record.steps.get_mut(id));
            if let Some(old) = old.filter(|old| !old.is_finished() || is_inherited(old)) {
                old.phase = StepPhase::Superseded;
            }
            if step.phase == StepPhase::Waiting {
                waits = true;
                self.note_rollout(id, RolloutChange::Queued, context);
            }
        }
        self.unsettled.extend(deployment.vms().cloned());
        self.pause_after_rollback(number, &deployment, context);
        self.rollouts.deployments.insert(number, deployment);
        self.drop_old_deployments();
        if waits {
            self.advance(context);
        }
    }

    /// Whether a step has left no service on its new generation.
    pub(super) fn is_undone(&self, id: &VmId, step: &Step) -> bool {
        let expected = if step.reverts { StepPhase::Done } else { StepPhase::Skipped };
        step.phase == expected
            || step.is_settings_only && step.before == Some(step.after)
            || self.vms.get(id).is_none_or(|vm| self.runs_once(vm))
    }

    pub(super) fn end_deployment(&mut self, number: u64, context: ApplyContext) {
        let Some(deployment) = self.rollouts.deployments.get(&number) else { return };
        let is_undone = |(id, step)| self.is_undone(id, step);
        let steps = &deployment.steps;
        let result = match deployment.failure {
            Some(Failure::Aborted) => DeploymentResult::Aborted,
            Some(_) if steps.values().any(|step| step.reverts) && steps.iter().all(is_undone) => {
                DeploymentResult::Reverted
            }
            Some(_) => DeploymentResult::Failed,
            None if steps.values().any(|step| step.phase == StepPhase::Superseded) => {
                DeploymentResult::Superseded
            }
            None => DeploymentResult::Succeeded,
        };
        if let Some(deployment) = self.rollouts.deployments.get_mut(&number) {
            (deployment.end, deployment.paused) = (Some(DeploymentEnd { at: context.at, result }), false);
            deployment.guard_wait = None;
            self.unsettled.extend(deployment.vms().cloned());
        }
        if self.has(Feature::SettingsHistory) {
            self.confirm_settings(number, context);
        }
        self.settle_retiring(number, context);
        self.settle_attempts(context);
    }
}
