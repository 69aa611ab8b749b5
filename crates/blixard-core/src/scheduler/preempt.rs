//! Preemption: chooses the lower-priority VMs to stop for a VM that finds no host.
//!
//! A VM preempts others only if the cluster enables preemption, its spec sets `placement.preempts`, and a host lacks
//! only capacity that lower-priority VMs use. The host whose highest victim has the lowest priority wins, then the one
//! with the fewest victims. No VM is stopped unless its capacity is needed, and VMs that are already stopping count as
//! gone. Out of scope: stopping and rescheduling the victims, which works like a restart.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use blixard_model::{Epoch, NodeId, VmId};

use super::filter;
use super::planner::Planner;
use super::rules::host::{self, Gate};
use super::rules::pinning::Pinning;
use crate::model::{ClusterState, Preemption, Run, Usage, Vm};
use crate::time::UnixMillis;

/// A VM that is stopped for a higher-priority VM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Eviction {
    pub vm: VmId,
    /// The epoch of the preempted VM's placement, which ends.
    pub epoch: Epoch,
    /// The host that the preempted VM runs on.
    pub node: NodeId,
    /// The higher-priority VM that needs the capacity.
    pub by: VmId,
}

/// A VM that could be preempted.
#[derive(Debug, Clone)]
struct Victim {
    priority: i32,
    vm: VmId,
    epoch: Epoch,
    takes: Usage,
}

/// The VMs that could be preempted on each host: lowest priority first, then largest first, so that few are stopped.
type Candidates = BTreeMap<NodeId, Vec<Victim>>;

/// Plans the VMs to preempt now. Returns none if preemption is off.
pub fn plan(state: &ClusterState, now: UnixMillis) -> Vec<Eviction> {
    let asks = |vm: &Vm| vm.run.host().is_none() && preempts(state, vm).is_some();
    if state.preemption == Preemption::Off || !state.vms.values().any(asks) {
        return Vec::new();
    }
    let mut planner = Planner::of(state);
    let waiting = planner.plan(state, now).waiting;
    let waits = waiting.iter().filter(|(_, why)| why.is_for_a_host()).map(|(id, _)| id);
    let mut waits: Vec<(i32, VmId)> =
        waits.filter_map(|id| Some((preempts(state, state.vms.get(id)?)?, id.clone()))).collect();
    if waits.is_empty() {
        return Vec::new();
    }
    // Sort the pending VMs by descending priority, then by name.
    waits.sort_by(|(first, a), (other, b)| other.cmp(first).then_with(|| a.cmp(b)));
    for (id, _) in state.vms.iter().filter(|(_, vm)| vm.run.host().is_some() && !vm.should_keep_placement()) {
        planner.leave(id);
    }
    // Compute the preemption candidates once for all pending VMs, because planning blocks log entries and lease
    // renewals.
    let mut candidates = candidates(state, &planner);
    let mut evictions = Vec::new();
    for (priority, id) in waits {
        evictions.extend(make_room(state, &mut planner, &mut candidates, &id, priority).unwrap_or_default());
    }
    evictions
}

/// The priority of a VM, if it may preempt other VMs. A VM that has failed since it was last healthy may not, because
/// each of its retries would stop other VMs.
fn preempts(state: &ClusterState, vm: &Vm) -> Option<i32> {
    let placement = &state.target_spec(vm)?.placement;
    (placement.preempts && vm.tries() == 0).then_some(placement.priority)
}

/// Reserves capacity for a pending VM and returns the VMs to preempt for it. Returns `None` if it needs no victims, or
/// if none suffice.
fn make_room(
    state: &ClusterState,
    planner: &mut Planner,
    candidates: &mut Candidates,
    id: &VmId,
    priority: i32,
) -> Option<Vec<Eviction>> {
    let vm = state.vms.get(id)?;
    let gate = Gate::of(state);
    if let Some((node, new)) = planner.choose(state, gate, id, vm) {
        planner.take(id, node, new);
        return None;
    }
    let requirements = planner.requirements_of(id)?;
    let pinning = Pinning::of(state, id, vm);
    let takes = requirements.takes.and(pinning.new);
    let is_eligible = |id: NodeId| {
        state.nodes.get(&id).is_some_and(|node| {
            pinning.admits(state, id).is_ok()
                && host::admits(node).is_ok()
                && filter::meets(node, &requirements.requirement).is_ok()
                && planner.has_devices(state, id, &requirements, vm.last_host).is_ok()
                && gate.check(state, id).is_ok()
        })
    };
    let mut best: Option<((i32, usize, NodeId), Vec<Victim>)> = None;
    for (&node, there) in candidates.iter().filter(|(node, _)| is_eligible(**node)) {
        // The VMs that could be preempted are sorted by ascending priority, so the lower-priority ones come first.
        let lower = there.partition_point(|victim| victim.priority < priority);
        let lower = there.get(..lower).unwrap_or_default();
        let Some(victims) = victims(planner, node, takes, lower) else { continue };
        let highest = victims.iter().map(|victim| victim.priority).max()?;
        let rank = (highest, victims.len(), node);
        if best.as_ref().is_none_or(|(other, _)| rank < *other) {
            best = Some((rank, victims));
        }
    }
    let ((.., node), victims) = best?;
    for victim in &victims {
        planner.leave(&victim.vm);
    }
    // A VM cannot be preempted twice.
    if let Some(there) = candidates.get_mut(&node) {
        there.retain(|candidate| victims.iter().all(|victim| victim.vm != candidate.vm));
    }
    planner.take(id, node, pinning.new);
    let eviction = |Victim { vm, epoch, .. }| Eviction { vm, epoch, node, by: id.clone() };
    Some(victims.into_iter().map(eviction).collect())
}

/// A minimal subset of `lower` whose preemption lets `takes` fit on the host, or `None` if all of them together do not
/// suffice.
fn victims(planner: &Planner, node: NodeId, takes: Usage, lower: &[Victim]) -> Option<Vec<Victim>> {
    let mut freed = Usage::default();
    let last = lower.iter().position(|victim| {
        freed = freed.and(victim.takes);
        planner.fits_without(node, freed, takes)
    })?;
    let mut needed: Vec<&Victim> = lower.iter().take(last + 1).collect();
    // Spare the VMs whose preemption turns out to be unnecessary, highest priority first.
    for at in (0..needed.len()).rev() {
        let mut fewer = needed.clone();
        fewer.remove(at);
        let freed = fewer.iter().fold(Usage::default(), |freed, victim| freed.and(victim.takes));
        if !fewer.is_empty() && planner.fits_without(node, freed, takes) {
            needed = fewer;
        }
    }
    Some(needed.into_iter().cloned().collect())
}

/// The VMs that could be preempted: those that are placed and not already stopping.
fn candidates(state: &ClusterState, planner: &Planner) -> Candidates {
    let mut candidates = Candidates::new();
    for (id, vm) in state.vms.iter().filter(|(_, vm)| vm.should_keep_placement()) {
        let Run::Placed { node, epoch, .. } = vm.run else { continue };
        let Some((requirements, takes)) = planner.requirements_of(id).zip(planner.takes_of(id)) else {
            continue;
        };
        let victim = Victim { priority: requirements.priority, vm: id.clone(), epoch, takes };
        candidates.entry(node).or_default().push(victim);
    }
    for there in candidates.values_mut() {
        there.sort_by_key(|victim| (victim.priority, Reverse(victim.takes.memory_mib)));
    }
    candidates
}

#[cfg(test)]
mod tests;
