//! The status of a VM.

use blixard_model::FailureCause;
use blixard_model::VmId;

use crate::deploy::progress::runs_on;
use crate::host::failure::describe_failure;
use crate::model::{
    ClusterState, Deletion, DeploymentKind, Desired, Diagnosis, Generation, HealthStatus, Phase, Run,
    Unplaced, Vm,
};
use crate::time::UnixMillis;
use crate::vm::state::pending::{WaitingOn, restore_hint};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VmStatus {
    Pending,
    Fetching,
    Starting,
    Running,
    Healthy,
    Unhealthy,
    Paused,
    Stopping,
    Stopped,
    Succeeded,
    Failed,
    Deleting,
}

/// Returns a VM's status and its reason. `waiting` is from the scheduler. It and `now` affect only the reason.
pub fn vm_status(
    state: &ClusterState,
    id: &VmId,
    vm: &Vm,
    waiting: Option<&WaitingOn>,
    now: Option<UnixMillis>,
) -> (VmStatus, String) {
    let (status, mut reason) = reported_status(state, id, vm, waiting, now);
    if reason.is_empty() && state.owner_of(id) != id {
        let role = if vm.wanted() { "next" } else { "earlier" };
        reason = format!("the {role} instance of {}", state.owner_of(id));
    }
    let backup = now.map_or_default(|now| state.last_backup(id, now));
    if status == VmStatus::Failed {
        // A host that misses an image knows nothing of the VM's backups.
        reason = reason.replacen("run `blixard backup restore`", &restore_hint(id, &backup), 1);
    }
    let Some(host) = state.may_run_on_lost_host(vm).map(|host| state.name_of(host)) else {
        return (status, reason);
    };
    // The host's last report is out of date, and the VM must not be shown as healthy.
    let is_ending = matches!(status, VmStatus::Deleting | VmStatus::Stopping);
    let restore = state
        .volumes_of(id)
        .next()
        .map_or_default(|_| format!("; if its disk is lost, then {}", restore_hint(id, &backup)));
    let reason = format!(
        "{host} is lost and may still be running it; if {host} is powered off, run `blixard node lost {host} --confirm`{restore}"
    );
    (if is_ending { status } else { VmStatus::Unhealthy }, reason)
}

/// Returns a VM's status and its reason according to its host's last report.
fn reported_status(
    state: &ClusterState,
    id: &VmId,
    vm: &Vm,
    waiting: Option<&WaitingOn>,
    now: Option<UnixMillis>,
) -> (VmStatus, String) {
    let nothing = String::new();
    if vm.deletion == Deletion::Requested {
        return (VmStatus::Deleting, discard_reason(state, id, vm));
    }
    let wanted = vm.desired == Desired::Running;
    match &vm.run {
        Run::Placed { .. } if !vm.should_keep_placement() => {
            let by = vm.preempted_by.as_ref();
            let why = by.map(|by| format!("preempted by {by}, which has a higher priority"));
            (VmStatus::Stopping, why.unwrap_or_default())
        }
        Run::Placed { phase: Phase::Fetching { generation }, .. } => {
            (VmStatus::Fetching, vm.generations.get(generation).map_or_default(closure_size))
        }
        Run::Placed { phase: Phase::Assigned | Phase::Starting { .. }, .. } => (VmStatus::Starting, nothing),
        Run::Placed { phase: Phase::Running { generation, health }, .. } => match health {
            _ if vm.is_switching() && vm.preparing.as_ref().is_none_or(|next| next.last_error.is_none()) => {
                (VmStatus::Running, format!("switching to generation {}", vm.target))
            }
            // The old generation is still running and is about to be replaced.
            _ if *generation != vm.target && !state.is_up(vm) => replacement_status(vm),
            HealthStatus::Pending => (VmStatus::Running, nothing),
            HealthStatus::Healthy if state.is_task(vm) => (VmStatus::Running, nothing),
            HealthStatus::Healthy if state.rollouts.withdrawn.contains_key(id) => {
                (VmStatus::Healthy, "withdrawn from DNS and published ports before it stops".to_owned())
            }
            HealthStatus::Healthy => {
                let rollback = vm.rollback.as_ref().map(|rollback| rollback.describe(vm.target));
                let problems = vm.diagnosis().and_then(Diagnosis::summary);
                // The rollback is last, because it may end with console lines.
                (VmStatus::Healthy, problems.into_iter().chain(rollback).collect::<Vec<_>>().join("; "))
            }
            // The status replaces the first word of the text.
            HealthStatus::Unhealthy { reason } if health.is_paused() => {
                (VmStatus::Paused, reason.trim_prefix(&FailureCause::Paused.words()).to_owned())
            }
            HealthStatus::Unhealthy { reason } => (VmStatus::Unhealthy, reason.to_string()),
        },
        Run::Unplaced { .. } if !wanted => {
            (VmStatus::Stopped, vm.kill_reason().unwrap_or_default().to_owned())
        }
        Run::Unplaced { .. } if vm.rollout.held => held_status(state, id, now),
        Run::Unplaced { .. } if vm.is_done() => (VmStatus::Succeeded, nothing),
        Run::Unplaced { .. } if vm.task.idle => {
            let is_scheduled = vm.task.scheduled_until.is_some();
            let reason = if is_scheduled { "waiting for its schedule" } else { "its run was cancelled" };
            (VmStatus::Stopped, reason.to_owned())
        }
        Run::Unplaced { why: Unplaced::Failed { .. } }
            if vm.kill_reason().is_none() && !matches!(waiting, Some(WaitingOn::Blocked { .. })) =>
        {
            (VmStatus::Failed, describe_failure(state, vm, waiting, now))
        }
        Run::Unplaced { .. } => (VmStatus::Pending, waiting.map_or_default(ToString::to_string)),
    }
}

/// Describes the size of the whole closure, which is the most that a host has to fetch.
fn closure_size(generation: &Generation) -> String {
    let closure = &generation.closure;
    let mib = closure.nar_size.div_ceil(1 << 20);
    format!("a closure of {}, {mib} MiB", blixard_model::text::count(closure.path_count, "path"))
}

/// Returns the status of a VM that still runs an old generation while the new generation is fetched or started.
fn replacement_status(vm: &Vm) -> (VmStatus, String) {
    let Some(next) = vm.preparing.as_ref().filter(|next| next.generation == vm.target) else {
        return (VmStatus::Starting, String::new());
    };
    let size = || vm.target_generation().map_or_default(closure_size);
    (VmStatus::Fetching, runs_on(vm, &next.last_error.clone().unwrap_or_else(size)))
}

/// Returns the status of a new VM that its deployment has not started.
fn held_status(state: &ClusterState, id: &VmId, now: Option<UnixMillis>) -> (VmStatus, String) {
    let is_waiting = state.open_step(id).is_some_and(|step| !step.is_finished() && !step.reverts);
    if !is_waiting && let Some(reason) = state.blocked_reason(id, now.unwrap_or_default()) {
        return (VmStatus::Stopped, reason.to_string());
    }
    match state.latest_step(id) {
        Some((_, record, _)) if record.kind == DeploymentKind::Scale => (
            VmStatus::Stopped,
            format!("scaled to 0; run `blixard vm scale {} N`, or deploy", state.workload_of(id)),
        ),
        Some((number, _, step)) if !step.is_finished() && !step.reverts => {
            (VmStatus::Pending, format!("waiting for its turn in deployment {number}"))
        }
        _ => {
            let reason =
                format!("its deployment did not succeed; deploy again, or run `blixard vm start {id}`");
            (VmStatus::Stopped, reason)
        }
    }
}

/// Describes what a VM that is being deleted with its files is waiting for.
fn discard_reason(state: &ClusterState, id: &VmId, vm: &Vm) -> String {
    let host = vm.discards().and_then(|node| state.nodes.get(&node));
    let Some(host) = host else { return String::new() };
    let waits = format!("waiting for {} to delete the VM's files", host.name);
    if !state.discard_is_futile(vm) {
        return waits;
    }
    format!(
        "{waits}, but that host is lost; run `blixard vm delete {id}` without `--volumes` to stop waiting \
         and leave the files there"
    )
}
