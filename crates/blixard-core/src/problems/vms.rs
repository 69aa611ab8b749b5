//! Problems of VMs and tasks.

use std::collections::BTreeMap;

use blixard_model::VmId;

use super::{ClusterView, Kind, LASTING_MS, Problem, Problems, VmRow, because, is_lost, is_shown};
use crate::deploy::obstacles::skipped_rollback;
use crate::model::{CRASH_LOOP_COUNT, CRASH_LOOP_MS, EventKind, FirstBoot, Run, RunResult, Unplaced};
use crate::status::vm::VmStatus;

pub(super) fn find(view: &ClusterView<'_>, found: &mut Problems) {
    let kills = recent_kills(view);
    for row in view.vms() {
        if let Some(reason) = kills.get(row.id) {
            let summary = format!(
                "may have lost data, because it was {reason}; if it needs more time, raise `stopTimeoutMs`"
            );
            found.add(Problem::of_vm(Kind::Data, row.id, summary, &format!("vm logs {}", row.id)));
        }
        let has_failed_run = view.state.is_task(row.vm) && task(view, &row, found);
        if !(has_failed_run && row.status == VmStatus::Failed) {
            condition(view, &row, found);
        }
        if row.vm.wanted() && row.vm.keeps_crashing(view.now) {
            let summary = format!(
                "keeps crashing: it has exited at least {CRASH_LOOP_COUNT} times in {} minutes",
                CRASH_LOOP_MS / 60_000
            );
            found.add(Problem::of_vm(Kind::CrashLoop, row.id, summary, &format!("vm logs {}", row.id)));
        }
    }
}

/// The reason of each VM's latest stop, if that was a kill.
fn recent_kills<'a>(view: &ClusterView<'a>) -> BTreeMap<&'a VmId, &'a str> {
    let mut latest = BTreeMap::new();
    for event in view.state.history().rev().take_while(|event| is_shown(event.at, view.now)) {
        match &event.kind {
            EventKind::Failed { vm, .. } if let Some(reason) = event.kind.kill_reason() => {
                latest.entry(vm).or_insert(Some(reason));
            }
            EventKind::Stopped { vm, .. } => {
                latest.entry(vm).or_insert(None);
            }
            _ => {}
        }
    }
    latest.into_iter().filter_map(|(vm, reason)| Some((vm, reason?))).collect()
}

fn condition(view: &ClusterView<'_>, row @ &VmRow { id, vm, status, .. }: &VmRow<'_>, found: &mut Problems) {
    let state = view.state;
    let host = vm.run.host().or(vm.last_host).and_then(|host| state.nodes.get(&host));
    let lost = host.filter(|node| is_lost(state, node));
    let is_well = match status {
        VmStatus::Healthy => row.problem.is_none(),
        VmStatus::Running => state.is_task(vm),
        VmStatus::Stopped | VmStatus::Succeeded | VmStatus::Deleting => true,
        _ => !vm.wanted(),
    };
    if !is_well {
        found.undecided(Kind::Vm, id);
    }
    let Some(severity) = row.problem else { return };
    let (summary, verb) = match status {
        VmStatus::Failed => ("has failed", "show"),
        VmStatus::Unhealthy => ("is unhealthy", "show"),
        VmStatus::Paused => ("is paused", "show"),
        VmStatus::Healthy => ("has a problem", "show"),
        _ => ("cannot be placed", "explain"),
    };
    let mut summary = summary.to_owned();
    let mut command = format!("vm {verb} {id}");
    let has_host_failed = matches!(vm.run, Run::Unplaced { why: Unplaced::Failed { host_failed: true, .. } });
    let has_failed = !has_host_failed && matches!(status, VmStatus::Failed | VmStatus::Unhealthy);
    if has_failed && let Some(FirstBoot { workload, generation, last_booted }) = state.first_boot(id) {
        let subject = if workload == id { "it" } else { "its group" };
        summary = format!(
            "{summary} in the first boot of generation {generation}, to which {subject} had only switched"
        );
        if let Some(booted) = last_booted {
            summary = format!("{summary} (generation {booted} is the last that has booted)");
            command = format!("vm rollback {workload} {booted}");
        }
    }
    if has_failed && let Some(skipped) = skipped_rollback(state, id, vm).first() {
        summary = format!("{summary} ({})", skipped.replace(": ", ", because "));
    }
    let reason = (status != VmStatus::Healthy).then(|| view.reason(row));
    let reasons: Vec<_> = reason.into_iter().chain(view.guest_problems(row)).collect();
    let problem = |kind| {
        Problem::of_vm(kind, id, because(&summary, &reasons.join("; ")), &command)
            .with(severity)
            .held(LASTING_MS)
    };
    found.add(lost.map_or_else(|| problem(Kind::Vm), |node| problem(Kind::StrandedVms).about(&node.name)));
}

/// Returns whether the task's last run has failed.
fn task(view: &ClusterView<'_>, &VmRow { id, vm, status, .. }: &VmRow<'_>, found: &mut Problems) -> bool {
    let mut ended = vm.task.runs.iter().rev().filter_map(|run| Some((run.number, run.end.as_ref()?)));
    let Some((number, end)) = ended.find(|(_, end)| end.result != RunResult::Cancelled) else { return false };
    let RunResult::Failed { reason, .. } = &end.result else { return false };
    found.undecided(Kind::Task, id);
    if status == VmStatus::Failed || is_shown(end.at, view.now) {
        let summary = because(&format!("has failed in run {number}"), reason);
        found.add(Problem::of_vm(Kind::Task, id, summary, &format!("vm logs {id}")));
    }
    true
}
