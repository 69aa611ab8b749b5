//! Checks that every VM runs on its assigned host and nowhere else.

use std::fmt::Write as _;

use blixard_core::model::{ClusterState, Desired, HealthStatus, Phase, Run};

use super::checks;
use crate::budget::REPLICAS;
use crate::machine::Executed;
use crate::shared::Shared;
use crate::workload::VMS;

/// Returns the first mismatch, if any.
pub(super) fn settled(shared: &Shared) -> Result<(), String> {
    let replicas = checks::state_stores(shared);
    let newest = replicas.iter().max_by_key(|(_, state_store)| state_store.read(|state| state.applied));
    let (_, state_store) = newest.ok_or("no server is up")?;
    state_store.read(|state| matches_state(shared, state))
}

fn matches_state(shared: &Shared, state: &ClusterState) -> Result<(), String> {
    let defined = state.vms.len() as u64;
    let expected = if shared.profile.has_replicas { VMS - 1 + REPLICAS } else { VMS };
    if defined != expected {
        return Err(format!("{defined} VMs are defined"));
    }
    for (id, vm) in &state.vms {
        let Run::Placed { node, epoch, phase: Phase::Running { generation, health } } = &vm.run else {
            return Err(format!("{id} is not running: {:?}", vm.run));
        };
        let well = vm.desired == Desired::Running && *health == HealthStatus::Healthy;
        if !well || *generation != vm.target {
            return Err(format!("{id} is not healthy at its target generation: {:?}", vm.run));
        }
        let text = Executed {
            vm: state.instance_name(id).for_host(),
            epoch: *epoch,
            generation: vm.booted.unwrap_or(*generation),
        };
        let executed = shared.machine(*node).is_some_and(|machine| machine.running().contains(&text));
        if !executed {
            return Err(format!("{id} is recorded as running on node {node}, but is not running there"));
        }
    }
    if let Some((number, _)) = state.rollouts.deployments.iter().find(|(_, one)| one.is_open()) {
        return Err(format!("deployment {number} has not ended"));
    }
    let executed: usize = shared.sim_machines.values().map(|machine| machine.running().len()).sum();
    if executed as u64 == expected { Ok(()) } else { Err(format!("{executed} VMs are running")) }
}

/// Describes any problem with the hosts or the workload. Empty unless the nodes are hosts.
pub(super) fn trouble(shared: &Shared) -> String {
    let mut text = String::new();
    if shared.sim_machines.is_empty() {
        return text;
    }
    if let Err(reason) = settled(shared) {
        // Writing to a `String` cannot fail.
        let _ = write!(text, " ({reason})");
    }
    if !shared.workload.is_done() {
        let _ = write!(text, " (last workload error: {})", shared.workload.last_refusal());
    }
    text
}
