//! The order of a deployment: the graph of `update.after`, and the waves that a plan shows.

use std::collections::{BTreeMap, BTreeSet};

use blixard_types::VmId;
use blixard_types::spec::Rollout;

use crate::model::{ClusterState, Deployment, DeploymentKind, Step, StepPhase, Vm};

/// A VM with its step in a deployment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Member<'a> {
    pub(crate) id: &'a VmId,
    pub(crate) vm: &'a Vm,
    pub(crate) step: &'a Step,
}

/// A deployment's VMs by unit, in the order of their replica indexes.
pub(crate) type Units<'a> = BTreeMap<&'a VmId, Vec<Member<'a>>>;

/// A VM's expected position in a deployment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Position {
    /// Starts at 1. VMs with the same number are updated together. 0 for a VM that is not ordered.
    pub wave: u32,
    pub canary: bool,
}

pub(crate) fn units<'a>(state: &'a ClusterState, deployment: &'a Deployment) -> Units<'a> {
    let mut units = Units::new();
    for (id, step) in deployment.steps.iter().filter(|(_, step)| !step.deleted) {
        let Some(vm) = state.vms.get(id) else { continue };
        units.entry(state.unit_of(id)).or_default().push(Member { id, vm, step });
    }
    // The names of replicas differ only in their index, so `web-10` follows `web-9` once the length decides.
    for members in units.values_mut() {
        members.sort_by_key(|one| one.id.name().as_str().len());
    }
    units
}

/// The units that some other unit is updated after.
pub(crate) fn prerequisites(state: &ClusterState) -> BTreeSet<&VmId> {
    state.rollouts.settings.values().flat_map(|settings| &settings.after).collect()
}

/// The units that `name` is updated after. The search continues through those that the deployment does not change.
pub(crate) fn earlier<'a>(state: &'a ClusterState, name: &'a VmId, units: &Units<'_>) -> BTreeSet<&'a VmId> {
    let (mut found, mut next) = (BTreeSet::new(), vec![name]);
    while let Some(unit) = next.pop() {
        for other in state.rollouts.settings.get(unit).into_iter().flat_map(|settings| &settings.after) {
            if found.insert(other) && !units.contains_key(other) {
                next.push(other);
            }
        }
    }
    found
}

/// The number of a group's canaries. Only a change of existing replicas has any, and only on the way forward.
pub(crate) fn canaries(
    state: &ClusterState,
    deployment: &Deployment,
    name: &VmId,
    members: &[Member<'_>],
) -> usize {
    let reverts = members.iter().any(|one| one.step.reverts);
    if reverts { 0 } else { initial_canaries(state, deployment, name, members) }
}

/// The number of a group's canaries before any revert.
fn initial_canaries(
    state: &ClusterState,
    deployment: &Deployment,
    name: &VmId,
    members: &[Member<'_>],
) -> usize {
    let is_update =
        deployment.kind == DeploymentKind::Deploy && members.iter().any(|one| one.step.before.is_some());
    state.rollouts.settings.get(name).filter(|_| is_update).map_or(0, |settings| settings.canary as usize)
}

/// Sorts the units that have settings or are named in them, so that each follows its `after`.
///
/// # Errors
/// Returns a cycle, in which each unit is after the next one and the last is the first again.
pub(crate) fn sorted<'a>(settings: &BTreeMap<&'a VmId, &'a Rollout>) -> Result<Vec<&'a VmId>, Vec<VmId>> {
    let (mut sorted, mut finished) = (Vec::new(), BTreeSet::new());
    let after = |unit: &VmId| settings.get(unit).map_or(&[][..], |one| one.after.as_slice()).iter();
    for &start in settings.keys() {
        let (mut path, mut on_path) = (vec![(start, after(start))], BTreeSet::from([start]));
        while let Some((unit, rest)) = path.last_mut() {
            let unit = *unit;
            let Some(next) = rest.find(|other| !finished.contains(other)) else {
                sorted.extend(finished.insert(unit).then_some(unit));
                on_path.remove(unit);
                path.pop();
                continue;
            };
            if !on_path.insert(next) {
                let cycle = path.iter().map(|(unit, _)| *unit).skip_while(|unit| *unit != next);
                return Err(cycle.chain([next]).cloned().collect());
            }
            path.push((next, after(next)));
        }
    }
    Ok(sorted)
}

/// The expected positions of the VMs of a deployment that has just been accepted.
#[must_use]
pub fn positions(state: &ClusterState, deployment: &Deployment) -> BTreeMap<VmId, Position> {
    assign_waves(state, deployment, |name, members| {
        let serves = |one: &Member<'_>| one.step.phase == StepPhase::Waiting && state.runs_healthy(one.vm);
        let mut turns: Vec<_> = members.iter().map(|one| Turn { id: one.id, serves: serves(one) }).collect();
        turns.sort_by_key(|turn| turn.serves);
        Queue { canaries: canaries(state, deployment, name, members), turns }
    })
}

/// The positions of the VMs of a deployment at any stage. They equal [`positions`] if all replicas were healthy at the
/// start. A record stores neither that health nor the settings, so this assumes the former and uses today's settings.
#[must_use]
pub fn recorded_positions(state: &ClusterState, deployment: &Deployment) -> BTreeMap<VmId, Position> {
    assign_waves(state, deployment, |name, members| {
        let served = |one: &Member<'_>| one.step.before.is_some() && one.vm.wanted();
        let is_untouched = |one: &Member<'_>| {
            !one.step.reverts && matches!(one.step.phase, StepPhase::Waiting | StepPhase::Skipped)
        };
        let mut members = members.to_vec();
        members.sort_by_key(|one| (is_untouched(one), served(one)));
        Queue {
            canaries: initial_canaries(state, deployment, name, &members),
            turns: members.iter().map(|one| Turn { id: one.id, serves: served(one) }).collect(),
        }
    })
}

/// The VMs of one unit in the order of their updates.
struct Queue<'a> {
    canaries: usize,
    turns: Vec<Turn<'a>>,
}

struct Turn<'a> {
    id: &'a VmId,
    /// Whether the update stops a serving replica, and is therefore limited by `update.maxParallel`.
    serves: bool,
}

fn assign_waves<'a>(
    state: &'a ClusterState,
    deployment: &'a Deployment,
    queue: impl Fn(&VmId, &[Member<'a>]) -> Queue<'a>,
) -> BTreeMap<VmId, Position> {
    let (units, all_settings) = (units(state, deployment), &state.rollouts.settings);
    let mut names = sorted(&all_settings.iter().collect()).unwrap_or_default();
    // A rollback reverses the order of the units.
    let goes_back = deployment.kind != DeploymentKind::Deploy;
    if goes_back {
        names.reverse();
    }
    let mut predecessors = BTreeMap::<&VmId, Vec<&VmId>>::new();
    for (name, settings) in all_settings {
        for other in &settings.after {
            let (first, second) = if goes_back { (name, other) } else { (other, name) };
            predecessors.entry(second).or_default().push(first);
        }
    }
    let (mut positions, mut last_waves) = (BTreeMap::new(), BTreeMap::<&VmId, u32>::new());
    for name in names {
        let max_parallel = all_settings.get(name).map_or(1, |settings| settings.max_parallel);
        let earlier = predecessors.get(name).into_iter().flatten();
        let mut wave = earlier.filter_map(|other| last_waves.get(other)).max().map_or(0, |last| *last);
        let Queue { canaries, turns } = queue(name, units.get(name).map_or(&[], Vec::as_slice));
        let mut size = 0;
        for (index, turn) in turns.iter().enumerate() {
            if index == 0 || index == canaries || (size >= max_parallel && turn.serves) {
                (wave, size) = (wave + 1, 0);
            }
            size += 1;
            positions.insert(turn.id.clone(), Position { wave, canary: index < canaries });
        }
        last_waves.insert(name, wave);
    }
    positions
}
