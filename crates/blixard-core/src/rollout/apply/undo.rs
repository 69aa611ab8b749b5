//! Manual rollbacks. They use only the generations in the state, so they need neither the flake nor a builder.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::{GenerationNumber, VmId};

use super::ApplyContext;
use super::record::{new_record, new_step};
use crate::model::command::{DeployedVm, Outcome, ShownRollback, VmChange};
use crate::model::rejection::{Rejection, RolloutRejection};
use crate::model::{
    ClusterState, Deletion, Deployment, DeploymentKind, DeploymentResult, Feature, Generation, Released,
    Step, StepPhase, Vm,
};

/// For each VM, the generation to return to. That may be one of another replica of its group, because a replica that
/// was added later lacks the earlier generations.
type Goals = BTreeMap<VmId, (VmId, GenerationNumber)>;

pub(super) fn has_succeeded(deployment: &Deployment) -> bool {
    deployment.end.is_some_and(|end| end.result == DeploymentResult::Succeeded)
}

/// The protection that a VM had kept until the first of these deployments succeeded for it, under any of its names.
fn released_by<'a>(id: &VmId, undone: &[&'a Deployment]) -> Option<&'a Released> {
    let mut name = id;
    let mut released = None;
    for record in undone.iter().rev() {
        let Some(step) = record.steps.get(name).filter(|step| name != id || !step.deleted) else { continue };
        if step.released.is_some() || record.kind == DeploymentKind::Deploy && has_succeeded(record) {
            released = step.released.as_deref();
        }
        if let Some(renamed) = &step.renamed
            && !step.reverts
        {
            name = &renamed.from;
        }
    }
    released
}

/// Where a VM was before some deployments. It has no generation if one of them added it.
struct Start {
    generation: Option<GenerationNumber>,
}

impl ClusterState {
    /// Follows a VM through its earlier names. `None` if no rename affects its starting point.
    fn start_before_renames(&self, id: &VmId, undone: &[&Deployment]) -> Option<Start> {
        let generations = &self.vms.get(id)?.generations;

        let mut name = id;
        let mut start = None;
        for record in undone.iter().rev() {
            let Some(step) = record.steps.get(name) else { continue };
            match &step.renamed {
                _ if step.deleted && start.is_none() => break,
                Some(renamed) => {
                    name = &renamed.from;
                    // A VM that ran under its new name before the rename has only its own generations.
                    let is_inherited =
                        generations.get(&renamed.generation).is_none_or(|known| known.former.is_some());
                    start = Some(Start { generation: is_inherited.then_some(renamed.generation) });
                    if !is_inherited {
                        break;
                    }
                }
                None if start.is_none() => {}
                None => {
                    start = Some(Start { generation: step.before });
                    if step.before.is_none() && record.kind != DeploymentKind::Scale {
                        break;
                    }
                }
            }
        }
        start
    }

    pub(super) fn undo_deployments(
        &mut self,
        of: Option<u64>,
        to: Option<u64>,
        shown: Option<ShownRollback>,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let (from, anchor) = self.start_of_rollback(of, to, shown, context)?;
        let is_related = |record: &&Deployment| self.is_same_flake(record, anchor);
        let deployments = &self.rollouts.deployments;
        let undone: Vec<_> = deployments.range(from..).map(|(_, record)| record).filter(is_related).collect();
        let mut points: BTreeMap<&VmId, Option<GenerationNumber>> = BTreeMap::new();
        for (id, step) in undone.iter().flat_map(|record| &record.steps).filter(|(_, step)| !step.deleted) {
            points.entry(id).or_insert(step.before);
        }
        for id in undone.iter().flat_map(|record| record.steps.keys()).collect::<BTreeSet<_>>() {
            if self.check_deployer([id], context.by).is_ok() {
                self.check_no_open_rename(id)?;
            }
            points.extend(self.start_before_renames(id, &undone).map(|start| (id, start.generation)));
        }
        let is_included = |id: &VmId, vm: &Vm| {
            let is_of_flake =
                vm.flake().matches(anchor.flake()) && self.check_deployer([id], context.by).is_ok();
            is_of_flake && vm.deletion == Deletion::Keep && !vm.rollout.held && !self.runs_once(vm)
        };
        let point = |id: &VmId, vm: &Vm| points.get(id).copied().unwrap_or(Some(vm.target));
        let goal = |id: &VmId| {
            let vm = self.vms.get(id).filter(|vm| is_included(id, vm))?;
            let siblings = || self.members_of(self.workload_of(id));
            let vm_goal = point(id, vm).map(|generation| (id.clone(), generation));
            let goal = vm_goal
                .or_else(|| siblings().into_iter().find_map(|(id, vm)| Some((id.clone(), point(id, vm)?))));
            Some((id.clone(), goal?))
        };
        let goals: Goals = points.keys().copied().filter_map(goal).collect();
        let mut earlier = deployments.range(..from).rev().map(|(_, record)| record).filter(is_related);
        let commit = earlier
            .find(|record| has_succeeded(record) && record.kind.is_of_flake())
            .filter(|record| self.check_deployer(record.vms(), context.by).is_ok());
        let commit = commit.and_then(|record| record.commit.clone());
        let record = Deployment {
            commit,
            ..new_record(DeploymentKind::Rollback { from, to }, anchor.flake(), context)
        };
        let nothing = to.map_or(RolloutRejection::NothingToUndo { number: from }, |number| {
            RolloutRejection::AlreadyThere { number }
        });
        let released =
            goals.keys().filter_map(|id| Some((id.clone(), released_by(id, &undone)?.clone()))).collect();
        self.begin_rollback(record, &goals, &released, context)?.ok_or_else(|| nothing.into())
    }

    /// Keeps the deployments that a rollback undoes from starting further VMs, such as a migration task.
    fn cancel_waiting(&mut self, rollback: &Deployment, context: ApplyContext) {
        let DeploymentKind::Rollback { from, .. } = rollback.kind else { return };
        let undone = self.rollouts.deployments.range(from..);
        let undone = undone.filter(|(_, record)| record.is_open() && self.is_same_flake(record, rollback));
        let steps = undone
            .flat_map(|(&number, record)| record.steps.iter().map(move |(id, step)| (number, id, step)));
        let waiting = steps.filter(|&(_, id, step)| {
            step.phase == StepPhase::Waiting && !step.reverts && self.check_deployer([id], context.by).is_ok()
        });
        let waiting: Vec<(u64, VmId)> = waiting.map(|(number, id, _)| (number, id.clone())).collect();
        for (number, id) in waiting {
            self.set_phase(number, &id, StepPhase::Superseded);
        }
    }

    /// The first number that a rollback undoes, and a record of its flake.
    fn start_of_rollback(
        &self,
        of: Option<u64>,
        to: Option<u64>,
        shown: Option<ShownRollback>,
        context: ApplyContext,
    ) -> Result<(u64, &Deployment), Rejection> {
        let find =
            |number| self.rollouts.deployments.get(&number).ok_or(RolloutRejection::Unknown { number });
        let flake = of.map(find).transpose()?;
        if let Some((shown, flake)) = shown.zip(flake)
            && let Some(number) = self.newest_deployment_like(flake).filter(|newest| *newest != shown.newest)
        {
            return Err(RolloutRejection::ChangedSincePreview { number }.into());
        }
        let (from, anchor) = match to {
            Some(number) => (number.saturating_add(1), self.return_point(number, context)?),
            None => self.last_to_undo(flake, context)?,
        };
        match shown {
            // An earlier rollback has failed meanwhile.
            Some(shown) if shown.from != from => {
                Err(RolloutRejection::ChangedSincePreview { number: shown.newest }.into())
            }
            _ => Ok((from, anchor)),
        }
    }

    fn return_point(&self, number: u64, context: ApplyContext) -> Result<&Deployment, Rejection> {
        let deployment = match self.rollouts.deployments.get(&number) {
            Some(deployment) if self.has_later_deployments(number) => deployment,
            _ => return Err(RolloutRejection::Unknown { number }.into()),
        };
        self.check_deployer(deployment.vms(), context.by)?;
        if matches!(deployment.kind, DeploymentKind::Secret { .. }) {
            Err(RolloutRejection::OfSecrets { number }.into())
        } else if has_succeeded(deployment) {
            Ok(deployment)
        } else {
            Err(RolloutRejection::NotSucceeded { number }.into())
        }
    }

    /// The latest deployment that the caller may change, and that no rollback has undone. With an `anchor`, it is of that flake.
    fn last_to_undo<'a>(
        &'a self,
        mut anchor: Option<&'a Deployment>,
        context: ApplyContext,
    ) -> Result<(u64, &'a Deployment), RolloutRejection> {
        let mut below = u64::MAX;
        for (&number, deployment) in self.rollouts.deployments.iter().rev() {
            let is_related = deployment.kind.is_of_flake()
                && self.has_later_deployments(number)
                && anchor.is_none_or(|anchor| self.is_same_flake(anchor, deployment));
            if number >= below || !is_related || self.check_deployer(deployment.vms(), context.by).is_err() {
                continue;
            }
            anchor = Some(deployment);
            match deployment.kind {
                DeploymentKind::Rollback { from, .. } if deployment.failure.is_none() => below = from,
                DeploymentKind::Rollback { .. } | DeploymentKind::Secret { .. } | DeploymentKind::Scale => {}
                DeploymentKind::Deploy | DeploymentKind::VmRollback => return Ok((number, deployment)),
            }
        }
        Err(RolloutRejection::NoDeployment)
    }

    pub(crate) fn undo_generation(
        &mut self,
        name: &VmId,
        generation: Option<GenerationNumber>,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        self.check_deployer([name], context.by)?;
        let mut members = self.members_of(name);
        members.retain(|(_, vm)| vm.deletion == Deletion::Keep);
        // The numbers of a group's generations are those of its first replica.
        let Some(&(first, vm)) = members.first() else {
            let vm = name.clone();
            let exists = self.vms.contains_key(name);
            return Err(if exists { Rejection::BeingDeleted { vm } } else { Rejection::UnknownVm { vm } });
        };
        self.check_no_open_rename(first)?;
        self.check_reverted(first)?;
        // Two operators who react to the same failure mean the same generation.
        if let Some((number, record, _)) = self.latest_step(first)
            && generation.is_none()
            && record.is_open()
            && matches!(record.kind, DeploymentKind::VmRollback | DeploymentKind::Rollback { .. })
            && self.has(Feature::CheckedRollback)
        {
            return Err(RolloutRejection::RollingBack { vm: name.clone(), number }.into());
        }
        // After an earlier rollback, the generation before the latest deployment is not the next lower one.
        let step = self.latest_step(first).filter(|(_, record, _)| record.kind == DeploymentKind::Deploy);
        let step = step.map(|(_, _, step)| step).filter(|step| step.after == vm.target);
        let before = step
            .and_then(|step| step.renamed.as_ref().map(|renamed| renamed.generation).or(step.before))
            .filter(|before| *before < vm.target);
        let before = before.and_then(|before| vm.generations.get_key_value(&before));
        let mut earlier = before.into_iter().chain(vm.generations.range(..vm.target).rev());
        // A generation that differs only in its secrets would start with the current values.
        let is_copy = |generation: &Generation| {
            vm.target_generation().is_some_and(|target| {
                target.has_same_definition(generation) && target.secrets_at != generation.secrets_at
            })
        };
        let previous = earlier.find(|(_, candidate)| candidate.was_healthy() && !is_copy(candidate));
        let unfinished = self.open_step(first).filter(|step| self.is_pending(first, step));
        let previous = unfinished.and_then(|step| step.before).or(previous.map(|(&number, _)| number));
        let generation = generation
            .or(previous)
            .ok_or_else(|| RolloutRejection::NoEarlierGeneration { vm: name.clone() })?;
        let goals = members.iter().map(|&(id, _)| (id.clone(), (first.clone(), generation))).collect();
        let record = new_record(DeploymentKind::VmRollback, vm.flake(), context);
        let nothing = RolloutRejection::AlreadyAt { vm: name.clone(), generation };
        self.begin_rollback(record, &goals, &BTreeMap::new(), context)?.ok_or_else(|| nothing.into())
    }

    /// Checks and starts a rollback. Returns `None` if it would change nothing.
    fn begin_rollback(
        &mut self,
        mut record: Deployment,
        goals: &Goals,
        released: &BTreeMap<VmId, Released>,
        context: ApplyContext,
    ) -> Result<Option<Outcome>, Rejection> {
        let mut definitions = Vec::new();
        let mut copies = Vec::new();
        for (id, (owner, number)) in goals {
            let (Some(vm), wanted) = (self.vms.get(id), self.generation(owner, *number)?) else { continue };
            let is_same = |generation: &Generation| generation.has_same_definition(wanted);
            let candidates = [vm.target, *number].into_iter().chain(vm.generations.keys().rev().copied());
            let existing = candidates
                .filter(|candidate| id != owner || candidate == number)
                .find(|candidate| vm.generations.get(candidate).is_some_and(is_same));
            let is_there = existing == Some(vm.target)
                && self.open_step(id).is_none_or(|step| !self.is_pending(id, step));
            if is_there && !released.contains_key(id) {
                continue;
            }
            let next = vm.generations.keys().next_back().map_or(GenerationNumber(1), |last| last.next());
            if existing.is_none() {
                copies.push((id, next, Generation { revision: context.revision, ..wanted.clone() }));
            }
            definitions.push(self.definition_of(id, wanted)?);
            let mut step = new_step(Some(vm.target), existing.unwrap_or(next), StepPhase::Waiting);
            step.is_settings_only =
                is_there || vm.target != step.after && self.is_same_guest(vm, vm.target, step.after);
            record.steps.insert(id.clone(), step);
        }
        if record.steps.is_empty() {
            return Ok(None);
        }
        self.check_definitions(&definitions)?;
        let mut next = self.clone();
        for (id, number, generation) in copies {
            if let Some(vm) = next.vms.get_mut(id) {
                vm.generations.insert(number, generation);
            }
        }
        if self.has(Feature::SettingsHistory) {
            for (id, released) in released {
                next.keep_again(id, released, context);
            }
            next.restore_aliases(&record, context);
            next.restore_names(&mut record, context)?;
        }
        *self = next;
        let changed = |(id, step): (&VmId, &Step)| DeployedVm {
            vm: id.clone(),
            generation: step.after,
            change: VmChange::Changed,
        };
        let vms = record.steps.iter().map(changed).collect();
        self.cancel_waiting(&record, context);
        self.open_deployment(record, context);
        Ok(Some(Outcome::Deployed { revision: context.revision, vms }))
    }
}
