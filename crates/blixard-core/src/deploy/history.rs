//! What became of a VM's generations. It is derived from the deployment records, and is not stored.

use blixard_model::{GenerationNumber, VmId};

use crate::model::{
    ClusterState, Deployment, Generation, HealthStatus, Phase, Run, RunResult, StepPhase, Unplaced, Vm,
};

/// What became of a generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GenerationOutcome {
    /// It has been neither healthy nor failed: it is starting, or was skipped or replaced first.
    Unproven,
    Healthy,
    /// The task's latest run with this generation succeeded.
    Succeeded,
    Failed,
    /// It was undone because another VM failed, or the deployment was aborted.
    Reverted,
}

/// The number and the record of the deployment that added a generation, if the record is still kept.
pub fn added_by<'a>(state: &'a ClusterState, generation: &Generation) -> Option<(u64, &'a Deployment)> {
    let mut records = state.rollouts.deployments.iter().rev();
    records
        .find(|(_, record)| record.revision == generation.revision)
        .map(|(number, record)| (*number, record))
}

/// The outcome of one of a VM's generations.
pub fn outcome(state: &ClusterState, id: &VmId, vm: &Vm, number: GenerationNumber) -> GenerationOutcome {
    let Some(generation) = vm.generations.get(&number) else { return GenerationOutcome::Unproven };
    let runs = vm.task.runs.iter().rev().filter(|run| run.generation == number);
    let last_run = runs.filter_map(|run| run.end.as_ref()).find_map(|end| match end.result {
        RunResult::Succeeded => Some(GenerationOutcome::Succeeded),
        RunResult::Failed { .. } => Some(GenerationOutcome::Failed),
        RunResult::Cancelled => None,
    });
    if let Some(outcome) = last_run {
        return outcome;
    }
    if vm.target == number && state.runs_healthy(vm) {
        return GenerationOutcome::Healthy;
    }
    let latest = state.latest_step(id).map(|(_, _, step)| step).filter(|step| step.after == number);
    let step = latest.or_else(|| added_by(state, generation)?.1.steps.get(generation.built_as(id)));
    // A step that was refused before it started has a cause too, but its generation never ran.
    let has_failed =
        step.is_some_and(|step| step.cause.is_some() && (step.reverts || step.phase != StepPhase::Skipped));
    if has_failed && step.is_some_and(|step| step.reverts || vm.target != number) {
        return GenerationOutcome::Failed;
    }
    if generation.was_healthy() {
        GenerationOutcome::Healthy
    } else if has_failed || is_failing(vm, number) {
        GenerationOutcome::Failed
    } else if step.is_some_and(|step| step.reverts) {
        GenerationOutcome::Reverted
    } else {
        GenerationOutcome::Unproven
    }
}

fn is_failing(vm: &Vm, number: GenerationNumber) -> bool {
    let failed = match &vm.run {
        Run::Unplaced { why: Unplaced::Failed { generation, .. } } if vm.kill_reason().is_none() => {
            Some(*generation)
        }
        Run::Placed {
            phase: Phase::Running { generation, health: HealthStatus::Unhealthy { .. } }, ..
        } => Some(*generation),
        _ => None,
    };
    failed == Some(number) || vm.rollback.as_ref().is_some_and(|rollback| rollback.from == number)
}

/// The generation that `number` last replaced. Without a record of that, the newest earlier generation.
pub fn replaced_by(
    state: &ClusterState,
    id: &VmId,
    vm: &Vm,
    number: GenerationNumber,
) -> Option<GenerationNumber> {
    let steps = state.rollouts.deployments.values().rev().filter_map(|record| record.steps.get(id));
    let mut before =
        steps.filter(|step| step.after == number && !step.deleted).filter_map(|step| step.before);
    let recorded = before.find(|before| *before != number && vm.generations.contains_key(before));
    recorded.or_else(|| vm.generations.range(..number).next_back().map(|(number, _)| *number))
}

/// The commit of the generation that a named flake's VM runs, or else will run.
pub fn commit_of<'a>(state: &'a ClusterState, vm: &'a Vm) -> Option<&'a str> {
    let named = vm.named.as_ref()?;
    let number = vm.run.generation().unwrap_or(vm.target);
    // Later commits that change nothing also describe the newest generation.
    if vm.generations.keys().next_back() == Some(&number) {
        return Some(&named.commit.as_ref()?.rev);
    }
    added_by(state, vm.generations.get(&number)?)?.1.commit.as_deref()
}
