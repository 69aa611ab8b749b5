//! Progress of a deployment, per VM.

use std::collections::BTreeMap;

use blixard_model::{GenerationNumber, NodeId, VmId};

use crate::host::failure::describe_failure;
use crate::model::command::{DeployedVm, VmChange};
use crate::model::{
    Cause, ClusterState, HealthStatus, Phase, Preparing, Presence, Rollback, Run, StepPhase, Unplaced, Vm,
};
use crate::rollout::frozen::Wait;
use crate::vm::state::pending::WaitingOn;

/// The rollout stage of one VM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stage {
    /// It is not the VM's turn yet. Holds the reason.
    Waiting(String),
    /// The VM has no host yet. Holds the reason, if known.
    Placing(Option<WaitingOn>),
    /// This host is fetching the VM's Nix closure from other nodes.
    Fetching(NodeId),
    /// This host is starting the VM, or replacing its previous generation.
    Starting(NodeId),
    /// The VM runs on this host, but is not yet known to be healthy.
    Checking(NodeId),
    /// The running guest activates the generation.
    Switching(NodeId),
    /// The VM runs on this host and is healthy.
    Healthy(NodeId),
    /// A task is running. The deployment does not wait for its result.
    Runs(NodeId),
    /// A task has finished successfully.
    Succeeded,
    /// A task waits for its schedule. A deployment does not start it.
    Scheduled,
    /// An operator stopped the VM. A deployment does not start it.
    Stopped,
    /// The VM failed to start or to become healthy.
    Failed(String),
    /// Another deployment changed the target generation, or the VM was deleted.
    Superseded,
}

impl Stage {
    /// Whether the deployment stops waiting for this VM.
    pub fn is_final(&self) -> bool {
        self.is_good() || matches!(self, Self::Failed(_) | Self::Superseded)
    }

    /// Whether the VM has reached its desired state.
    pub fn is_good(&self) -> bool {
        matches!(self, Self::Healthy(_) | Self::Runs(_) | Self::Succeeded | Self::Scheduled | Self::Stopped)
    }
}

/// Returns the rollout stage of each VM of a deployment. `waiting` is the scheduler's latest result, and `turns`
/// is that of [`crate::rollout::frozen::plan`].
///
/// A VM that was rolled back passes through the stages of its earlier generation, and then fails.
pub fn stages(
    state: &ClusterState,
    vms: &[DeployedVm],
    waiting: &BTreeMap<VmId, WaitingOn>,
    turns: &BTreeMap<VmId, Wait>,
) -> Vec<(VmId, Stage)> {
    let stage = |deployed: &DeployedVm| {
        if let Some(stage) =
            discarded(state, deployed).or_else(|| stage_of_step(state, deployed, waiting, turns))
        {
            return stage;
        }
        let wanted = rollback_of(state, deployed).map_or(deployed.generation, |(_, target)| target);
        after_rollback(state, deployed, stage(state, &deployed.vm, wanted, waiting))
    };
    vms.iter().map(|deployed| (deployed.vm.clone(), stage(deployed))).collect()
}

/// The stage of a new VM that is deleted again, because it failed to replace a VM or a group with its name.
fn discarded(state: &ClusterState, deployed: &DeployedVm) -> Option<Stage> {
    let id = &deployed.vm;
    if deployed.change != VmChange::Added || state.vms.get(id).is_some_and(|vm| !vm.rollout.surplus) {
        return None;
    }
    let record = state.rollouts.deployments.values().rev().find(|record| record.steps.contains_key(id))?;
    let failure = record.failure.as_ref()?;
    (!record.kept.is_empty()).then(|| Stage::Failed(format!("deleted by the revert: {failure}")))
}

/// The stage of a VM whose step says more than its own status does.
fn stage_of_step(
    state: &ClusterState,
    deployed: &DeployedVm,
    waiting: &BTreeMap<VmId, WaitingOn>,
    turns: &BTreeMap<VmId, Wait>,
) -> Option<Stage> {
    let id = &deployed.vm;
    let vm = state.vms.get(id)?;
    let (_, deployment, step) = state.latest_step(id)?;
    let is_past = deployed.change == VmChange::Unchanged && !deployment.is_open() && vm.target == step.after;
    if step.after != deployed.generation || is_past || rollback_of(state, deployed).is_some() {
        return None;
    }
    let failure = || match &step.cause {
        Some(cause) => cause.to_string(),
        None => deployment.failure.as_ref().map_or_default(ToString::to_string),
    };
    let failed = |summary: &str| Stage::Failed(format!("{summary}: {}", failure()));
    // A revert counts as a failure once the earlier generation has reached its last stage.
    let failed_if_final =
        |stage: Stage, summary: &str| if stage.is_final() { failed(summary) } else { stage };
    let second = state.booting_goal(id).map(|(second, _)| second);
    let live = |generation| stage(state, second.unwrap_or(id), generation, waiting);
    match (step.phase, step.goal()) {
        (StepPhase::Waiting, _) => {
            let reason = turns.get(id).map_or_else(|| "it is next".to_owned(), ToString::to_string);
            Some(Stage::Waiting(if step.reverts { format!("to be reverted; {reason}") } else { reason }))
        }
        (StepPhase::Skipped, _) if step.reverts => Some(failed("not reverted")),
        (StepPhase::Skipped, _) => Some(failed("not updated")),
        (StepPhase::Superseded, _) => Some(Stage::Superseded),
        (_, None) => Some(match state.returning_vm(id) {
            Some((old, vm)) if step.renamed.is_some() => {
                failed_if_final(stage(state, old, vm.target, waiting), &format!("reverted to its name {old}"))
            }
            _ => failed("stopped by the revert"),
        }),
        (StepPhase::Failed, Some(goal)) if step.reverts => {
            Some(failed(&format!("the revert to generation {goal} failed too")))
        }
        (_, Some(goal)) if step.reverts => {
            Some(failed_if_final(live(goal), &format!("reverted to generation {goal}")))
        }
        // The revert has left the VM as it is, and says why.
        (StepPhase::Done, _) if step.cause.is_some() && deployment.failure.is_some() => {
            Some(Stage::Failed(failure()))
        }
        (StepPhase::Started { .. }, Some(goal)) if second.is_some() => Some(live(goal)),
        (StepPhase::Failed, _) if step.cause == Some(Cause::Unstable) => Some(Stage::Failed(failure())),
        (StepPhase::Started { .. } | StepPhase::Healthy { .. }, Some(goal)) if state.min_healthy(id) > 0 => {
            let Stage::Healthy(node) = live(goal) else { return None };
            Some(Stage::Checking(node))
        }
        _ => None,
    }
}

/// If the deployed generation of a VM was rolled back, returns that rollback and the generation that replaces it.
pub fn rollback_of<'a>(
    state: &'a ClusterState,
    deployed: &DeployedVm,
) -> Option<(&'a Rollback, GenerationNumber)> {
    let vm = state.vms.get(&deployed.vm)?;
    let rollback = vm.rollback.as_ref().filter(|rollback| rollback.from == deployed.generation)?;
    Some((rollback, vm.target))
}

/// If a VM's deployed generation was rolled back, turns the final rollout stage of the earlier generation into a
/// failure that reports the rollback. Other stages are unchanged.
pub fn after_rollback(state: &ClusterState, deployed: &DeployedVm, stage: Stage) -> Stage {
    if !stage.is_final() {
        return stage;
    }
    let Some((rollback, target)) = rollback_of(state, deployed) else { return stage };
    let summary = rollback.describe(target);
    Stage::Failed(match stage {
        // Continue on a new line, because the rollback summary may end with the guest's console output.
        Stage::Failed(reason) => {
            format!("{}\ngeneration {target} is not healthy either: {reason}", summary.trim_end())
        }
        _ => summary,
    })
}

/// Explains why a VM's new generation has not replaced the running one yet.
pub fn runs_on(vm: &Vm, reason: &str) -> String {
    match vm.run.generation() {
        Some(generation) => format!("generation {generation} is still running: {reason}"),
        None => reason.to_owned(),
    }
}

/// Describes a VM that may still run on its lost host. Only an operator can confirm that it does not.
fn lost_host(state: &ClusterState, vm: &Vm) -> Option<String> {
    let host = state.nodes.get(&vm.run.host()?).filter(|host| host.presence == Presence::Lost)?;
    Some(format!(
        "its host {name} is lost and may still be running it (the VM has a local volume, or its \
         `placement.onPartition` is `keep`), so it \
         waits for {name} to return; if {name} is powered off, run `blixard node lost {name} --confirm` to \
         move it",
        name = host.name
    ))
}

fn stage(
    state: &ClusterState,
    id: &VmId,
    wanted: GenerationNumber,
    waiting: &BTreeMap<VmId, WaitingOn>,
) -> Stage {
    let Some(vm) = state.vms.get(id).filter(|vm| vm.target == wanted) else { return Stage::Superseded };
    if state.active_schedule(vm).is_some() {
        return match vm.run.host() {
            Some(host) if vm.wanted() => Stage::Runs(host),
            _ => Stage::Scheduled,
        };
    }
    if vm.is_done() {
        return Stage::Succeeded;
    }
    if !vm.wanted() {
        return Stage::Stopped;
    }
    if let Some(lost) = lost_host(state, vm) {
        return Stage::Failed(lost);
    }
    match &vm.run {
        Run::Unplaced { why: Unplaced::Failed { generation, .. } }
            if *generation == wanted && !state.awaits_last_attempt(id, vm) =>
        {
            Stage::Failed(describe_failure(state, vm, waiting.get(id), None))
        }
        Run::Unplaced { .. } => Stage::Placing(waiting.get(id).cloned()),
        Run::Placed { node, .. }
            if state.switches_to(id, vm, wanted)
                && (vm.is_switching() || !state.can_adopt(vm, wanted))
                && vm.preparing.as_ref().is_none_or(|next| next.last_error.is_none()) =>
        {
            Stage::Switching(*node)
        }
        Run::Placed { node, phase: Phase::Running { generation, health }, .. } if *generation == wanted => {
            match health {
                HealthStatus::Pending => Stage::Checking(*node),
                HealthStatus::Healthy if state.is_task(vm) => Stage::Runs(*node),
                HealthStatus::Healthy => Stage::Healthy(*node),
                HealthStatus::Unhealthy { reason } => Stage::Failed(reason.to_string()),
            }
        }
        Run::Placed { node, phase: Phase::Fetching { generation }, .. } if *generation == wanted => {
            Stage::Fetching(*node)
        }
        Run::Placed { node, .. } => match vm.preparing.as_ref().filter(|next| next.generation == wanted) {
            None if state.can_adopt(vm, wanted) => Stage::Checking(*node),
            None => Stage::Starting(*node),
            Some(Preparing { last_error: None, .. }) => Stage::Fetching(*node),
            Some(Preparing { last_error: Some(reason), .. }) => {
                Stage::Failed(format!("{}; its host keeps retrying", runs_on(vm, reason)))
            }
        },
    }
}

#[cfg(test)]
mod tests;
