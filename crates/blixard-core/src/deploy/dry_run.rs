//! What a deployment would do, without doing it.
//!
//! Owns: how each vm would fare. Refuses to know: how it would be built. The rules are those of
//! [`crate::state_machine::apply`] and [`crate::scheduler`], run on a copy of the state: what they refuse is refused here.

use std::collections::BTreeSet;

use blixard_types::{ClosureRef, DeploymentId, GenerationNumber, NodeId, RequestId, Sha256Hash, VmId};

use crate::deploy::microvm_nix::LABEL_DECLARED_IN;
use crate::deploy::validate::ValidatedVm;
use crate::ports::UnixMillis;
use crate::scheduler::{Planner, SchedulePlan, WaitingOn};
use crate::state_machine::apply::Rejection;
use crate::state_machine::command::{
    Command, Deploy, DeployedVm, Envelope, Outcome, TakeOver, VmChange, VmDefinition,
};
use crate::state_machine::principal::Principal;
use crate::state_machine::state::{ClusterState, Deletion, Desired, Phase, Run, SourceId, Vm};

/// What a deployment would mean for one vm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VmPreview {
    /// The vm.
    pub vm: VmId,
    /// How it would differ from what is there.
    pub change: VmChange,
    /// The generation it should run now, if it is there.
    pub before: Option<GenerationNumber>,
    /// The generation it would then have to run.
    pub after: GenerationNumber,
    /// What would become of it.
    pub action: PlannedAction,
}

/// What would become of a vm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlannedAction {
    /// It stays as it is on its host.
    Stays(NodeId),
    /// It is replaced by its new generation on this host, which may be another one.
    Restarts(NodeId),
    /// It is placed on this host.
    Placed(NodeId),
    /// It waits for a host.
    Waits(Option<WaitingOn>),
    /// It stays stopped, as somebody wants it.
    Stopped,
    /// It is a task that is done, and does not run again.
    Done,
}

/// What deploying these vms now would do.
///
/// A vm counts as unchanged if its runner's path and its spec are what they were. `removed` would go with it, and make room.
///
/// # Errors
/// Whatever would refuse the deployment.
pub fn preview(
    state: &ClusterState,
    source: &SourceId,
    (take_over, removed): (TakeOver, &BTreeSet<VmId>),
    vms: Vec<ValidatedVm>,
    now: UnixMillis,
) -> Result<Vec<VmPreview>, Rejection> {
    // Ids that nothing else has: no call is made with them, and nothing of the copy is kept.
    let (request, deployment) = (RequestId([0xff; 16]), DeploymentId([0xff; 16]));
    let vms = vms.into_iter().map(|vm| definition(state, vm)).collect();
    let command = Command::Deploy(Deploy {
        deployment,
        source: source.clone(),
        take_over,
        vms,
        builder: None,
        base_revision: None,
    });
    let mut position = state.applied;
    position.index += 1;
    let mut after = state.clone();
    // What is only foreseen has not been built, and nobody has signed for it.
    after.nodes.values_mut().for_each(|node| node.key = None);
    let outcome = after.apply(&Envelope { request, at: now, by: None, command }, position)?;
    let deployed = match outcome {
        Outcome::Deployed { vms, .. } => vms,
        Outcome::Changed { .. } | Outcome::Unchanged | Outcome::Certified { .. } => Vec::new(),
    };
    after.vms.retain(|vm, _| !removed.contains(vm));
    let mut planner = Planner::of(&after);
    let plan = planner.plan(&after, now);
    Ok(deployed.into_iter().filter_map(|one| forecast(state, &after, (&plan, &mut planner), one)).collect())
}

/// What is known of a vm that its flake does not list now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Absence {
    /// The flake does not define it any more.
    Gone,
    /// A configuration of the flake has its name, or declared it in `microvm.vms`. It may have been deployed that way.
    Configuration,
    /// It may be a configuration, too: which ones there are the flake cannot say.
    Unknown,
}

/// The vms of a flake that are not among those it lists now, and that are not being deleted. Of a flake at a path, only
/// those that came from the same machine. `configurations` are its names of such, if they are known.
#[must_use]
pub fn unlisted(
    state: &ClusterState,
    (source, by): (&SourceId, Option<Principal>),
    listed: &BTreeSet<VmId>,
    configurations: Option<&[String]>,
) -> Vec<(VmId, Absence)> {
    let is_left = |(id, vm): &(&VmId, &Vm)| {
        let own = vm.source == *source && other_machine(state, vm, (source, by)).is_none();
        own && vm.deletion == Deletion::Keep && !listed.contains(id)
    };
    let absence = |id: &VmId, vm: &Vm| {
        let host = state.target_spec(vm).and_then(|spec| spec.labels.get(LABEL_DECLARED_IN));
        let defines = |name: &String| name == id.name().as_str() || Some(name) == host;
        match configurations {
            None => Absence::Unknown,
            Some(names) if names.iter().any(defines) => Absence::Configuration,
            Some(_) => Absence::Gone,
        }
    };
    state.vms.iter().filter(is_left).map(|(id, vm)| (id.clone(), absence(id, vm))).collect()
}

/// Whether a flake at a path may replace these vms: another machine may have another one there.
///
/// # Errors
/// With the first vm that it would replace and that came from another machine.
pub fn check_machine(
    state: &ClusterState,
    (source, by): (&SourceId, Option<Principal>),
    vms: &[ValidatedVm],
) -> Result<(), Rejection> {
    for ValidatedVm { vm, out, spec, .. } in vms {
        let present = state.vms.get(vm);
        let other = present.and_then(|vm| other_machine(state, vm, (source, by)));
        let Some((theirs, ours)) = other else { continue };
        let target = present.and_then(Vm::target_generation).filter(|target| target.closure.root == *out);
        if target.is_some_and(|target| state.specs.get(&target.spec) == Some(spec)) {
            continue;
        }
        let (owner, source_id) = (source.on(&state.name_of(theirs)), source.on(&state.name_of(ours)));
        return Err(Rejection::OtherSource { vm: vm.clone(), owner, source_id });
    }
    Ok(())
}

/// The machine that has brought a vm from this path, and the one that asks now, if they differ. One that has left the
/// cluster has no say any more: it may be the same one, which has joined again.
fn other_machine(
    state: &ClusterState,
    vm: &Vm,
    (source, by): (&SourceId, Option<Principal>),
) -> Option<(NodeId, NodeId)> {
    let (_, newest) = vm.generations.last_key_value()?;
    let (theirs, ours) = (newest.by?.node()?, by?.node()?);
    let differ = vm.source == *source && source.is_local() && theirs != ours;
    (differ && state.nodes.contains_key(&theirs)).then_some((theirs, ours))
}

/// The closure of a runner that is not built is not known; that it is another one is enough.
fn definition(state: &ClusterState, vm: ValidatedVm) -> VmDefinition {
    let ValidatedVm { vm, drv, out, system, spec } = vm;
    let present = state.vms.get(&vm).and_then(Vm::target_generation).map(|generation| &generation.closure);
    let nothing = Sha256Hash([0; 32]);
    let closure = present.filter(|closure| closure.root == out).cloned().unwrap_or(ClosureRef {
        root: out,
        nar_hash: nothing,
        closure_digest: nothing,
        path_count: 0,
        nar_size: 0,
    });
    VmDefinition { vm, drv, system, closure, spec }
}

fn forecast(
    before: &ClusterState,
    after: &ClusterState,
    (plan, planner): (&SchedulePlan, &mut Planner),
    deployed: DeployedVm,
) -> Option<VmPreview> {
    let DeployedVm { vm: id, generation, change } = deployed;
    let vm = after.vms.get(&id)?;
    let placement = plan.placements.iter().find(|placement| placement.vm == id);
    let action = match (&vm.run, placement) {
        _ if vm.desired == Desired::Stopped => PlannedAction::Stopped,
        _ if vm.is_done() => PlannedAction::Done,
        (Run::Placed { node, .. }, _) if !vm.wanted_there() => {
            PlannedAction::Restarts(planner.move_away(after, &id).unwrap_or(*node))
        }
        (Run::Placed { node, phase, .. }, _) => match phase {
            Phase::Running { generation: runs, .. } if *runs == generation => PlannedAction::Stays(*node),
            Phase::Assigned | Phase::Fetching { .. } | Phase::Starting { .. }
                if change == VmChange::Unchanged =>
            {
                PlannedAction::Stays(*node)
            }
            Phase::Assigned | Phase::Fetching { .. } | Phase::Starting { .. } | Phase::Running { .. } => {
                PlannedAction::Restarts(*node)
            }
        },
        (Run::Unplaced { .. }, Some(placement)) => PlannedAction::Placed(placement.node),
        (Run::Unplaced { .. }, None) => PlannedAction::Waits(plan.waiting.get(&id).cloned()),
    };
    let present = before.vms.get(&id).map(|vm| vm.target);
    Some(VmPreview { vm: id, change, before: present, after: generation, action })
}

#[cfg(test)]
mod tests;
