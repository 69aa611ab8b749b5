//! Converts deployments to and from their client API form.

use std::collections::BTreeSet;

use blixard_core::deploy::dry_run::{PlannedAction, VmPreview};
use blixard_core::deploy::progress::Stage;
use blixard_core::model::ClusterState;
use blixard_core::model::command::DeployedVm;
use blixard_core::ports::nix::{GitTree, LockedSource};
use blixard_core::ports::sources::ContentSource;
use blixard_model::{DeploymentId, NodeId, VmId};

use super::status::vm_change_to;
use super::vm::vm_status;
use super::{ConvertError, name_or_empty, parse};
use crate::v1::{self, deploy_event};

/// Decodes the flake source that a client has locked.
pub fn locked_source(source: &v1::FlakeSource) -> Result<LockedSource, ConvertError> {
    let plain = |part: &str| !matches!(part, "" | "." | "..") && !part.chars().any(char::is_control);
    if !source.subdir.is_empty() && !source.subdir.split('/').all(plain) {
        return Err(ConvertError::of("source.subdir", "must be a directory inside the source"));
    }
    let hex = |rev: &str| (40..=64).contains(&rev.len()) && rev.bytes().all(|byte| byte.is_ascii_hexdigit());
    if source.rev.as_ref().is_some_and(|rev| !hex(rev)) {
        return Err(ConvertError::of("source.rev", "must be a commit hash"));
    }
    let git = source.git.clone().map(|git| GitTree { dirty_rev: git.dirty_rev, submodules: git.submodules });
    let dirty_rev = git.as_ref().and_then(|git| git.dirty_rev.as_deref());
    if dirty_rev.is_some_and(|rev| !rev.strip_suffix("-dirty").is_some_and(hex)) {
        return Err(ConvertError::of("source.git.dirty_rev", "must be a commit hash followed by -dirty"));
    }
    Ok(LockedSource {
        path: parse("source.path", &source.path)?,
        nar_hash: parse("source.nar_hash", &source.nar_hash)?,
        rev: source.rev.clone(),
        rev_count: source.rev_count,
        last_modified: source.last_modified,
        subdir: source.subdir.clone(),
        lock: source.lock.as_ref().map(|lock| parse("source.lock", lock)).transpose()?,
        git,
    })
}

/// Decodes a source that a client offers to upload.
/// Fails if a field is malformed, or if the store path does not match the NAR hash.
pub fn offered_source(source: &v1::OfferedSource) -> Result<ContentSource, ConvertError> {
    let path = parse("offer.path", &source.path)?;
    let hash = parse("offer.nar_hash", &source.nar_hash)?;
    ContentSource::new(path, hash).map_err(|error| ConvertError::of("offer.path", &error))
}

/// The VMs of a preview, without the differences between their closures. `builds` lists the VMs that must be built,
/// because they are not in the Nix store.
pub fn planned_vms(state: &ClusterState, vms: &[VmPreview], builds: &BTreeSet<VmId>) -> Vec<v1::PlannedVm> {
    let name = |id: &NodeId| name_or_empty(state, *id);
    let vm = |vm: &VmPreview| {
        let (action, node, detail) = match &vm.action {
            PlannedAction::Unchanged(node) | PlannedAction::Switches(node) => {
                (v1::Fate::Stays, name(node), String::new())
            }
            PlannedAction::Restarts(node) => (v1::Fate::Restarts, name(node), String::new()),
            PlannedAction::CannotSwitch(node, reason) => (v1::Fate::Restarts, name(node), reason.clone()),
            PlannedAction::Surges(node, needs) => {
                let vcpus = blixard_model::text::count(needs.vcpus, "vCPU");
                let detail =
                    format!("a second instance starts first, and needs {} MiB and {vcpus}", needs.memory_mib);
                (v1::Fate::Restarts, name(node), detail)
            }
            PlannedAction::Placed(node) => (v1::Fate::Placed, name(node), String::new()),
            PlannedAction::Waits(waiting) => {
                (v1::Fate::Waits, String::new(), waiting.as_ref().map_or_default(ToString::to_string))
            }
            PlannedAction::Stopped => (v1::Fate::Stopped, String::new(), String::new()),
            PlannedAction::Done => (v1::Fate::Done, String::new(), String::new()),
        };
        v1::PlannedVm {
            vm: vm.vm.to_string(),
            change: vm_change_to(vm.change).into(),
            generation_before: vm.before.map(|number| number.0),
            generation: vm.after.0,
            builds: builds.contains(&vm.vm),
            fate: action.into(),
            node,
            detail,
            spec_changes: super::diff::spec_changes(&vm.spec_changes),
            warnings: vm.warnings.clone(),
            closure: None,
            wave: vm.wave,
            canary: vm.canary,
            switches: matches!(vm.action, PlannedAction::Switches(_)),
        }
    };
    vms.iter().map(vm).collect()
}

/// Builds the API event that tells the client that its deployment has been committed as the record `number`.
pub fn accepted(deployment: DeploymentId, number: u64, vms: &[DeployedVm]) -> v1::DeployEvent {
    let vm = |vm: &DeployedVm| v1::DeployedVm {
        vm: vm.vm.to_string(),
        generation: vm.generation.0,
        change: vm_change_to(vm.change).into(),
    };
    let vms = vms.iter().map(vm).collect();
    let accepted = deploy_event::Accepted { deployment_id: deployment.to_string(), vms, number };
    v1::DeployEvent { event: Some(deploy_event::Event::Accepted(accepted)) }
}

/// Builds the API event that tells the client that a VM has reached another stage of its deployment.
pub fn stage_reached(state: &ClusterState, vm: &VmId, stage: &Stage) -> v1::DeployEvent {
    let name = |id: &NodeId| name_or_empty(state, *id);
    let (kind, node, detail) = match stage {
        Stage::Placing(waiting) => {
            (v1::Stage::Placing, String::new(), waiting.as_ref().map_or_default(ToString::to_string))
        }
        Stage::Waiting(reason) => (v1::Stage::Waiting, String::new(), reason.clone()),
        Stage::Fetching(node) => (v1::Stage::Fetching, name(node), String::new()),
        Stage::Starting(node) | Stage::Switching(node) => (v1::Stage::Starting, name(node), String::new()),
        Stage::Checking(node) => (v1::Stage::Checking, name(node), String::new()),
        Stage::Healthy(node) => (v1::Stage::Healthy, name(node), String::new()),
        Stage::Runs(node) => (v1::Stage::Runs, name(node), String::new()),
        Stage::Succeeded => (v1::Stage::Succeeded, String::new(), String::new()),
        Stage::Scheduled => (v1::Stage::Stopped, String::new(), schedule_detail(state, vm).to_owned()),
        Stage::Stopped => (v1::Stage::Stopped, String::new(), String::new()),
        Stage::Failed(reason) => (v1::Stage::Failed, String::new(), reason.clone()),
        Stage::Superseded => (v1::Stage::Superseded, String::new(), String::new()),
    };
    let present = state.vms.get(vm);
    let serving = state.returning_vm(vm).map(|(_, old)| old).or(present);
    let healthy =
        serving.filter(|vm| matches!(stage, Stage::Waiting(_) | Stage::Failed(_)) && state.runs_healthy(vm));
    let reached = deploy_event::StageReached {
        vm: vm.to_string(),
        stage: kind.into(),
        node,
        detail,
        healthy_generation: healthy.map(|vm| vm.target.0),
        group: present.and_then(|vm| vm.rollout.group.as_ref()).map_or_default(ToString::to_string),
        scheduled: *stage == Stage::Scheduled,
        switches: matches!(stage, Stage::Switching(_)),
    };
    v1::DeployEvent { event: Some(deploy_event::Event::Stage(reached)) }
}

fn schedule_detail(state: &ClusterState, id: &VmId) -> &'static str {
    match state.vms.get(id).map(|vm| vm_status(state, id, vm, None, None).0) {
        Some(v1::VmStatus::Failed) => "its last run failed; waiting for its schedule",
        _ => "waiting for its schedule",
    }
}
