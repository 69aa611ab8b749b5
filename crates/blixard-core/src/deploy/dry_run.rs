//! Dry run of a deployment: predicts what would happen to each VM.
//!
//! It runs [`crate::apply`] and [`crate::scheduler`] on a copy of the state, so it rejects exactly what
//! they reject. Out of scope: building the VMs.

use std::collections::BTreeSet;

use blixard_model::{
    ClosureRef, DeploymentId, GenerationNumber, NodeId, RequestId, Sha256Hash, VmId, VmName,
};
use serde_json::Value;

use crate::access::state::{Grants, TenantRole};
use crate::deploy::obstacles::rollback_obstacles;
use crate::deploy::spec_diff::{self, SpecChange};
use crate::deploy::validate::ValidatedVm;
use crate::deploy::waves::{self, Position};
use crate::model::command::{
    Command, Deploy, DeployRollout, DeployedVm, Envelope, Outcome, TakeOver, VmChange, VmDefinition,
};
use crate::model::rejection::Rejection;
use crate::model::{ClusterState, Deletion, Desired, FlakeIdentity, Phase, Principal, Run, Usage, Vm};
use crate::scheduler::{Planner, SchedulePlan};
use crate::time::UnixMillis;
use crate::vm::state::pending::WaitingOn;

/// The predicted effect of a deployment on one VM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VmPreview {
    pub vm: VmId,
    pub change: VmChange,
    /// The generation that the VM should run now, if the VM exists.
    pub before: Option<GenerationNumber>,
    /// The generation that the VM should run after the deployment.
    pub after: GenerationNumber,
    pub action: PlannedAction,
    /// The keys of the definition that change. For a new VM, its routes, backups and update rules.
    pub spec_changes: Vec<SpecChange>,
    /// Why the new generation would not be rolled back if it failed, and whether the deployment undoes `vm scale`.
    pub warnings: Vec<String>,
    /// The VM's expected position in the rollout, from 1. 0 if it is updated at once, or not at all.
    pub wave: u32,
    pub canary: bool,
}

/// What a deployment would do with a VM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlannedAction {
    /// The VM stays unchanged on its host.
    Unchanged(NodeId),
    /// The VM restarts with its new generation on this host, which may differ from its current one.
    Restarts(NodeId),
    /// The running guest activates the new generation.
    Switches(NodeId),
    /// A VM with the strategy `switch` restarts for this reason.
    CannotSwitch(NodeId, String),
    /// A second instance with this usage starts before the VM stops on this host.
    Surges(NodeId, Usage),
    /// The VM is placed on this host.
    Placed(NodeId),
    /// The VM waits for a host.
    Waits(Option<WaitingOn>),
    /// The VM stays stopped, because an operator stopped it.
    Stopped,
    /// The VM is a finished task and does not run again.
    Done,
}

/// Options of a deployment's dry run: whether it may take over VMs from other flakes, and which VMs it deletes.
#[derive(Clone, Copy)]
pub struct DryRunOptions<'a> {
    pub take_over: TakeOver,
    pub removed: &'a BTreeSet<VmId>,
    pub rollout: &'a DeployRollout,
}

/// Predicts the result of deploying `vms` now.
///
/// A VM is unchanged if its runner path and its spec are unchanged. The VMs in `removed` count as deleted, which frees
/// their capacity. Fails with the rejection that the real deployment would get.
pub fn preview<'a>(
    state: &ClusterState,
    flake: impl Into<FlakeIdentity<'a>>,
    options: DryRunOptions<'_>,
    vms: Vec<ValidatedVm>,
    now: UnixMillis,
) -> Result<Vec<VmPreview>, Rejection> {
    preview_built(state, flake, options, vms.into_iter().map(|vm| definition(state, vm)).collect(), now)
}

/// Like [`preview`], for VMs whose closures are known. Returns one preview for each VM, in the same order.
pub fn preview_built<'a>(
    state: &ClusterState,
    flake: impl Into<FlakeIdentity<'a>>,
    DryRunOptions { take_over, removed, rollout }: DryRunOptions<'_>,
    vms: Vec<VmDefinition>,
    now: UnixMillis,
) -> Result<Vec<VmPreview>, Rejection> {
    // Placeholder request and deployment IDs for the dry run. No request is sent with them, and the copy of the state
    // is discarded.
    let request = RequestId([0xff; 16]);
    let deployment = DeploymentId([0xff; 16]);
    let FlakeIdentity { source, named } = flake.into();
    let command = Command::Deploy(Deploy {
        deployment,
        source: source.clone(),
        named: named.cloned(),
        take_over,
        vms,
        builder: None,
        base_revision: None,
        rollout: rollout.clone(),
    });
    let mut position = state.applied;
    position.index += 1;
    let mut after = state.clone();
    // A dry run builds nothing and has no builder signature, so remove the nodes' signing keys to skip that check.
    after.nodes.values_mut().for_each(|node| node.key = None);
    let outcome = after.apply(&Envelope { request, at: now, by: None, command }, position)?;
    let Outcome::Deployed { vms: deployed, .. } = outcome else { return Ok(Vec::new()) };
    let newest = after.rollouts.deployments.values().next_back();
    let record = newest.filter(|record| record.revision == position.revision());
    let positions = record.map_or_default(|record| waves::positions(&after, record));
    after.vms.retain(|vm, _| !removed.contains(vm));
    after.skip_handovers();
    after.skip_turns(deployed.iter().map(|entry| &entry.vm));
    let mut planner = Planner::of(&after);
    let plan = planner.plan(&after, now);
    let preview = |entry: DeployedVm| {
        let Position { wave, canary } = positions.get(&entry.vm).copied().unwrap_or_default();
        let settings = rollout.settings_of(after.workload_of(&entry.vm));
        let old_name = rollout.data.renames.get(&entry.vm).filter(|old| state.vms.contains_key(*old));
        let spec = after.target_spec_of(&entry.vm)?;
        let mut spec_changes = spec_diff::planned(state, old_name.unwrap_or(&entry.vm), spec, &settings);
        if let Some(old) = old_name {
            let [old, new] = [old, &entry.vm].map(|id| Value::from(id.name().as_str()));
            spec_changes
                .insert(0, SpecChange { key: "name".to_owned(), before: old, after: new, restarts: true });
        }
        let mut preview = forecast(state, &after, &plan, &mut planner, entry)?;
        if preview.change == VmChange::Unchanged && !spec_changes.is_empty() {
            preview.change = VmChange::Changed;
        }
        Some(VmPreview { spec_changes, wave, canary, ..preview })
    };
    Ok(deployed.into_iter().filter_map(preview).collect())
}

/// Why a deployed VM is missing from its flake's current list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Absence {
    /// The flake no longer defines the VM.
    Gone,
    /// The flake has a `nixosConfigurations` entry with the VM's name, or one that declared the VM in `microvm.vms`.
    /// The VM may have been deployed from that entry.
    Configuration,
    /// The VM may come from the flake's `nixosConfigurations`, but those could not be listed.
    Unknown,
}

/// Returns the VMs of a flake that it no longer lists and that are not already being deleted. For a flake without a
/// name at a local path, only VMs deployed from the same node count. `configurations` holds the names of its
/// `nixosConfigurations`, if known. With a policy, only the tenants of the listed VMs count.
pub fn unlisted<'a>(
    state: &ClusterState,
    flake: impl Into<FlakeIdentity<'a>>,
    by: Option<Principal>,
    listed: &BTreeSet<VmId>,
    configurations: Option<&[String]>,
) -> Vec<(VmId, Absence)> {
    let flake = flake.into();
    let scope = state.flake_scope(listed);
    let workloads: BTreeSet<_> = listed.iter().map(|id| state.workload_of(id)).collect();
    // A retiring VM becomes a member again if the VMs that would replace it are pruned.
    let has_replacement = |id: &VmId| workloads.contains(state.workload_of(id));
    let is_left = |(id, vm): &(&VmId, &Vm)| {
        scope.contains(id)
            && state.belongs_to(vm, flake, by)
            && vm.deletion == Deletion::Keep
            && !(vm.is_retiring() && has_replacement(id))
            && !listed.contains(id)
    };
    let absence = |id: &VmId, vm: &Vm| {
        let host = state.target_spec(vm).and_then(|spec| spec.runner.declared_in.clone());
        let defines = |name: &String| {
            VmName::of_configuration(name).as_ref() == Ok(id.name()) || Some(name) == host.as_ref()
        };
        match configurations {
            None => Absence::Unknown,
            Some(names) if names.iter().any(defines) => Absence::Configuration,
            Some(_) => Absence::Gone,
        }
    };
    state.vms.iter().filter(is_left).map(|(id, vm)| (id.clone(), absence(id, vm))).collect()
}

/// Returns the VMs that [`unlisted`] skips because another node deployed them from the same path, with that node.
pub fn deployed_elsewhere<'a>(
    state: &ClusterState,
    flake: impl Into<FlakeIdentity<'a>>,
    by: Option<Principal>,
    listed: &BTreeSet<VmId>,
) -> Vec<(VmId, NodeId)> {
    let flake = flake.into();
    let scope = state.flake_scope(listed);
    let left = state.vms.iter().filter(|(id, vm)| vm.deletion == Deletion::Keep && !listed.contains(id));
    let left = left.filter(|(id, _)| scope.contains(id));
    left.filter_map(|(id, vm)| Some((id.clone(), state.other_machine(vm, flake, by)?.0))).collect()
}

/// Returns the VMs that [`unlisted`] skips because the flake lists no VM in their tenant, if the caller may delete them.
pub fn in_other_tenants<'a>(
    state: &ClusterState,
    flake: impl Into<FlakeIdentity<'a>>,
    by: Option<Principal>,
    listed: &BTreeSet<VmId>,
) -> Vec<VmId> {
    let flake = flake.into();
    let scope = state.flake_scope(listed);
    let grants = by.map_or_else(Grants::admin, |by| state.grants(by));
    let left = state.vms.iter().filter(|(id, vm)| {
        !scope.contains(id)
            && grants.has(id.tenant(), TenantRole::Deployer)
            && vm.deletion == Deletion::Keep
            && state.belongs_to(vm, flake, by)
    });
    left.map(|(id, _)| id.clone()).collect()
}

/// Checks that a flake at a local path may replace these VMs. Another node may have a different flake at the same path.
/// The error names the first VM that would be replaced and was deployed from another node.
pub fn check_machine<'a>(
    state: &ClusterState,
    flake: impl Into<FlakeIdentity<'a>>,
    by: Option<Principal>,
    vms: &[ValidatedVm],
) -> Result<(), Rejection> {
    let flake = flake.into();
    for ValidatedVm { vm, out, spec, .. } in vms {
        let present = state.vms.get(vm);
        let other = present.and_then(|vm| state.other_machine(vm, flake, by));
        let Some((theirs, ours)) = other else { continue };
        let target = present.and_then(Vm::target_generation).filter(|target| target.closure.root == *out);
        if target.is_some_and(|target| state.specs.get(&target.spec) == Some(spec)) {
            continue;
        }
        let owner = flake.source.on(&state.name_of(theirs));
        let source_id = flake.source.on(&state.name_of(ours));
        return Err(Rejection::OtherSource { vm: vm.clone(), owner, source_id });
    }
    Ok(())
}

/// Builds the VM definition for a dry run. The VM is not built, so its closure is unknown, and a placeholder that
/// differs from the current closure stands in for it.
pub(super) fn definition(state: &ClusterState, vm: ValidatedVm) -> VmDefinition {
    let ValidatedVm { vm, drv, out, system, spec, .. } = vm;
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

/// A warning for the first replica of a group whose size differs from the flake's because of `vm scale`.
fn undoes_scaling(before: &ClusterState, after: &ClusterState, id: &VmId) -> Option<String> {
    let scaled = before.rollouts.scaled.get(before.workload_of(id));
    let group = scaled.filter(|group| group.replica(0).as_ref() == Ok(id))?;
    let now = before.replicas_of(group).into_iter().filter(|(_, vm)| !vm.rollout.held).count();
    let declared = after.rollouts.settings.get(group)?.replicas? as usize;
    (now != declared).then(|| {
        format!("{group} was scaled to {now} with `vm scale`, but the flake has `replicas = {declared}`")
    })
}

fn forecast(
    before: &ClusterState,
    after: &ClusterState,
    plan: &SchedulePlan,
    planner: &mut Planner,
    deployed: DeployedVm,
) -> Option<VmPreview> {
    let DeployedVm { vm: id, generation, change } = deployed;
    let vm = after.vms.get(&id)?;
    let placement = plan.placements.iter().find(|placement| placement.vm == id);
    let surge = before.vms.get(&id).zip(after.target_spec(vm)).and_then(|(old, spec)| {
        (old.target != generation && after.may_surge(&id, old, spec)).then(|| Usage::of(spec))
    });
    let action = match (&vm.run, placement) {
        _ if vm.desired == Desired::Stopped || vm.task.idle => PlannedAction::Stopped,
        _ if vm.is_done() => PlannedAction::Done,
        (Run::Placed { node, .. }, _) if vm.should_keep_placement() && after.can_adopt(vm, generation) => {
            PlannedAction::Unchanged(*node)
        }
        (Run::Placed { node, .. }, _) if surge.is_some() => PlannedAction::Surges(*node, surge?),
        (Run::Placed { node, .. }, _) if !vm.should_keep_placement() => {
            PlannedAction::Restarts(planner.move_away(after, &id).unwrap_or(*node))
        }
        (Run::Placed { node, phase, .. }, _) => match phase {
            Phase::Running { generation: runs, .. } if *runs == generation => PlannedAction::Unchanged(*node),
            Phase::Assigned | Phase::Fetching { .. } | Phase::Starting { .. }
                if change == VmChange::Unchanged =>
            {
                PlannedAction::Unchanged(*node)
            }
            Phase::Assigned | Phase::Fetching { .. } | Phase::Starting { .. } | Phase::Running { .. } => {
                PlannedAction::Restarts(*node)
            }
        },
        (Run::Unplaced { .. }, Some(placement)) => PlannedAction::Placed(placement.node),
        (Run::Unplaced { .. }, None) => PlannedAction::Waits(plan.waiting.get(&id).cloned()),
    };
    let action = match action {
        PlannedAction::Restarts(node) if after.switches_to(&id, vm, generation) => {
            PlannedAction::Switches(node)
        }
        PlannedAction::Restarts(node) => after
            .restart_reason(&id, vm, generation)
            .map_or(action, |reason| PlannedAction::CannotSwitch(node, reason)),
        other => other,
    };
    let present = before.vms.get(&id).map(|vm| vm.target);
    let is_same_guest = present.is_some_and(|present| after.is_same_guest(vm, present, generation));
    let mut warnings = if change == VmChange::Changed && !is_same_guest && before.rename_of(&id).is_none() {
        rollback_obstacles(after, &id)
    } else {
        Vec::new()
    };
    warnings.extend(undoes_scaling(before, after, &id));
    Some(VmPreview {
        vm: id,
        change,
        before: present,
        after: generation,
        action,
        spec_changes: Vec::new(),
        warnings,
        wave: 0,
        canary: false,
    })
}

#[cfg(test)]
mod tests;
