//! The expected position of each VM in a deployment, as plans and records show it.

use std::collections::BTreeMap;

use blixard_model::VmId;

use crate::model::{ClusterState, Deployment, StepPhase};
use crate::rollout::rules::order::{Member, canaries, initial_canaries, sorted, workloads};

/// A VM's expected position in a deployment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Position {
    /// Starts at 1. VMs with the same number are updated together. 0 for a VM that is not ordered.
    pub wave: u32,
    pub canary: bool,
}

/// The expected positions of the VMs of a deployment that has just been accepted.
pub fn positions(state: &ClusterState, deployment: &Deployment) -> BTreeMap<VmId, Position> {
    assign_waves(state, deployment, |name, members| {
        let serves =
            |member: &Member<'_>| member.step.phase == StepPhase::Waiting && state.runs_healthy(member.vm);
        let mut turns: Vec<_> =
            members.iter().map(|member| Turn { id: member.id, serves: serves(member) }).collect();
        turns.sort_by_key(|turn| turn.serves);
        Queue { canaries: canaries(state, deployment, name, members), turns }
    })
}

/// The positions of the VMs of a deployment at any stage. They equal [`positions`] if all replicas were healthy at the
/// start. A record stores neither that health nor the settings, so this assumes the former and uses today's settings.
pub fn recorded_positions(state: &ClusterState, deployment: &Deployment) -> BTreeMap<VmId, Position> {
    assign_waves(state, deployment, |name, members| {
        let served = |member: &Member<'_>| member.step.before.is_some() && member.vm.wanted();
        let is_untouched = |member: &Member<'_>| {
            !member.step.reverts && matches!(member.step.phase, StepPhase::Waiting | StepPhase::Skipped)
        };
        let mut members = members.to_vec();
        members.sort_by_key(|member| (is_untouched(member), served(member)));
        Queue {
            canaries: initial_canaries(state, deployment, name, &members),
            turns: members.iter().map(|member| Turn { id: member.id, serves: served(member) }).collect(),
        }
    })
}

/// The VMs of one workload in the order of their updates.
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
    let workloads = workloads(state, deployment);
    let all_settings = &state.rollouts.settings;
    let mut names = sorted(&all_settings.iter().collect()).unwrap_or_default();
    // A rollback reverses the order of the workloads.
    let goes_back = deployment.kind.is_rollback();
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
    let mut positions = BTreeMap::new();
    let mut last_waves = BTreeMap::<&VmId, u32>::new();
    for name in names {
        let max_parallel = all_settings.get(name).map_or(1, |settings| settings.max_parallel);
        let earlier = predecessors.get(name).into_iter().flatten();
        let mut wave = earlier.filter_map(|other| last_waves.get(other)).max().map_or(0, |last| *last);
        let Queue { canaries, turns } = queue(name, workloads.get(name).map_or_default(Vec::as_slice));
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
