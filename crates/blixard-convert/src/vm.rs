//! Converts VMs to their client API form.

use blixard_core::deploy::history;
use blixard_core::model::{ClosurePresence, ClusterState, Desired, Generation, Phase, Run, Vm};
use blixard_core::scheduler::explain::{Explanation, Verdict};
use blixard_core::scheduler::standby::locations::closure_locations;
use blixard_core::time::UnixMillis;
use blixard_core::vm::state::pending::WaitingOn;
use blixard_model::{GenerationNumber, NodeId, VmId};

use super::data::json_to;
use super::event::event_view;
use super::network::{dns_name, port_views};
use super::status::{desired_to, generation_outcome_to};
use super::{ConvertError, closure_to, name_or_empty};
use crate::v1::{self, VmStatus};

/// Decodes a VM's desired state.
/// Fails if the enum value is unspecified or unknown.
pub fn desired(number: i32) -> Result<Desired, ConvertError> {
    match v1::Desired::try_from(number) {
        Ok(v1::Desired::Running) => Ok(Desired::Running),
        Ok(v1::Desired::Stopped) => Ok(Desired::Stopped),
        Ok(v1::Desired::Unspecified) | Err(_) => {
            Err(ConvertError::of("desired", &format!("unknown value {number}")))
        }
    }
}

/// Converts a VM to its client API form. `waiting` is the scheduler's latest reason for not placing it. The time until
/// a failed VM's next attempt counts from `now`, if that is given.
pub fn vm_view(
    state: &ClusterState,
    id: &VmId,
    vm: &Vm,
    waiting: Option<&WaitingOn>,
    now: Option<UnixMillis>,
) -> v1::Vm {
    let (status, reason) = vm_status(state, id, vm, waiting, now);
    let node = vm.run.host().or(vm.last_host).and_then(|id| state.nodes.get(&id));
    let closure_locations = closure_locations(state, id, vm);
    let name = |node: &NodeId| state.nodes.get(node).map(|node| node.name.to_string());
    let address = state.address_in_use(id);
    let generations =
        vm.generations.iter().map(|(&number, generation)| generation_view(state, id, vm, number, generation));

    v1::Vm {
        deletion_warnings: Vec::new(),
        data_secrets: Vec::new(),
        snapshot_obstacle: String::new(),
        backup_obstacle: String::new(),
        vm: id.to_string(),
        status: status.into(),
        desired: desired_to(vm.desired).into(),
        node: node.map_or_default(|node| node.name.to_string()),
        epoch: vm.current_epoch().0,
        generation: vm.target.0,
        running_generation: running_generation(vm).map(|generation| generation.0),
        reason,
        source: vm.source.to_string(),
        flake_name: vm.named.as_ref().map_or_default(|named| named.name.to_string()),
        flake_commit: history::commit_of(state, vm).unwrap_or_default().to_owned(),
        group: vm.rollout.group.as_ref().map_or_default(ToString::to_string),
        generations: generations.collect(),
        spec: state.target_spec(vm).map_or_default(|spec| spec.to_legacy().to_json()),
        check_options: json_to(state.check_options(vm, vm.target)),
        failures: vm.failures,
        wishes: vm.desired_state_requests,
        closure_on: closure_locations.nodes.iter().filter_map(name).collect(),
        closure_alone: closure_locations.alone.map_or_default(|why| why.to_string()),
        kill_reason: vm.kill_reason().unwrap_or_default().to_owned(),
        started_at_ms: running_generation(vm).and(vm.started).map_or(0, |at| at.0),
        finished: vm.is_done()
            || vm.task.idle && vm.run.host().is_none()
            || matches!(waiting, Some(WaitingOn::Operator { .. })),
        exit_status: vm.exit_status(),
        address: address.as_ref().map_or_default(ToString::to_string),
        dns_name: address.map_or_default(|_| dns_name(id)),
        ports: state.target_spec(vm).map_or_default(|spec| port_views(state, id, spec)),
    }
}

/// Converts the explanation of a VM's placement to its client API form.
pub fn explanation_view(
    state: &ClusterState,
    id: &VmId,
    vm: &Vm,
    explanation: &Explanation,
) -> v1::ExplainVmResponse {
    let name = |node: Option<NodeId>| node.map_or_default(|node| name_or_empty(state, node));
    let waiting = explanation.waiting.as_ref();
    v1::ExplainVmResponse {
        vm: id.to_string(),
        status: vm_status(state, id, vm, waiting, None).0.into(),
        node: name(explanation.host),
        waiting_on: waiting.map_or_default(ToString::to_string),
        best: name(explanation.best),
        verdicts: explanation.verdicts.iter().map(verdict_view).collect(),
        revision: state.applied.revision().0,
        asked: last_change(state, id, vm),
    }
}

/// The latest request for a VM, unless a rollback or a revert has followed it.
fn last_change(state: &ClusterState, id: &VmId, vm: &Vm) -> Option<v1::Event> {
    let asked = state.last_request(id);
    let latest = state
        .latest_step(id)
        .filter(|(_, record, _)| asked.is_none_or(|asked| asked.revision <= record.revision));
    let rollback = latest.and_then(|(number, record, step)| {
        let (generation, at, by, detail) = if record.kind.is_rollback() {
            (step.after, record.started, record.by, format!("deployment {number}"))
        } else if vm.target != step.after && (step.reverts || vm.rollback.is_some()) {
            let at = record.end.map_or(record.started, |end| end.at);
            (vm.target, at, None, format!("generation {} of deployment {number} was undone", step.after))
        } else {
            return None;
        };
        Some(v1::Event {
            revision: record.revision.0,
            at_ms: at.0,
            kind: "rolled-back".to_owned(),
            vm: id.to_string(),
            generation: Some(generation.0),
            detail,
            by: by.map_or_default(|by| by.named(state)),
            ..v1::Event::default()
        })
    });
    rollback.or_else(|| asked.map(|event| event_view(state, event)))
}

fn verdict_view(verdict: &Verdict) -> v1::NodeVerdict {
    use v1::node_verdict::{Merit, Verdict as Shown};
    let shown = match &verdict.result {
        Err(reason) => Shown::Refusal(reason.to_string()),
        Ok(score) => Shown::Merit(Merit {
            points: score.points.total(),
            preference: score.points.preference,
            affinity: score.points.affinity,
            anti_affinity: score.points.anti_affinity,
            replicas: score.points.replicas,
            history: score.points.history,
            free_memory_mib: score.free_mib,
            has_closure: score.closure == ClosurePresence::Yes,
        }),
    };
    v1::NodeVerdict { node: verdict.node.0, name: verdict.name.to_string(), verdict: Some(shown) }
}

fn generation_view(
    state: &ClusterState,
    id: &VmId,
    vm: &Vm,
    number: GenerationNumber,
    generation: &Generation,
) -> v1::Generation {
    let record = history::added_by(state, generation);
    v1::Generation {
        number: number.0,
        closure: Some(closure_to(&generation.closure)),
        drv: generation.drv.to_string(),
        deployment_id: generation.deployment.to_string(),
        at_ms: generation.at.0,
        by: generation.by.map_or_default(|by| by.named(state)),
        outcome: generation_outcome_to(history::outcome(state, id, vm, number)).into(),
        deployment_number: record.map_or(0, |(number, _)| number),
        commit: record.and_then(|(_, record)| record.commit.clone()).unwrap_or_default(),
    }
}

fn running_generation(vm: &Vm) -> Option<GenerationNumber> {
    match &vm.run {
        Run::Placed { phase: Phase::Running { generation, .. }, .. } => Some(*generation),
        _ => None,
    }
}

/// Returns a VM's status and its reason. `waiting` and `now` are as for [`vm_view`], and affect only the reason.
pub fn vm_status(
    state: &ClusterState,
    id: &VmId,
    vm: &Vm,
    waiting: Option<&WaitingOn>,
    now: Option<UnixMillis>,
) -> (VmStatus, String) {
    let (status, reason) = blixard_core::status::vm::vm_status(state, id, vm, waiting, now);
    (crate::vm_status_to(status), reason)
}
