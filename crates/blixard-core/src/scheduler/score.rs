//! Scores the eligible hosts for a VM. Only a few hosts get a score: those with VMs that its affinities select or with
//! replicas of its group, and those that it ran on. All hosts are scanned only for a VM with preferences or a
//! declaring host.

use std::collections::BTreeMap;

use blixard_model::{NodeId, VmName};

use super::affinity::AffinityIndex;
use super::requirements::VmRequirements;
use crate::model::{ClusterState, Run, Unplaced, Vm};

/// Score added for each placement preference that the host's labels match.
const PREFERENCE: i32 = 10;
/// Score added to a host for each affinity rule that a VM on the host matches.
const AFFINITY: i32 = 10;
/// Score penalty for each VM on the host that an anti-affinity rule selects.
const ANTI_AFFINITY: i32 = -10;
/// Score penalty for each other replica of the VM's group on the host.
const REPLICA: i32 = -10;
/// Score added for the VM's last host, which already has the closure.
const STAYS: i32 = 5;
/// Score penalty for the host of the VM's latest failure, because another may do better.
const FAILED_HERE: i32 = -50;
/// Score penalty for the hosts of the VM's earlier failures since it was last healthy or changed, so that untried hosts
/// come first.
const FAILED_BEFORE: i32 = -25;
/// Score penalty for the host that the VM is being moved away from.
const LEAVES: i32 = -50;

/// The components of the score with which the scheduler rates a host for a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Points {
    /// Score from the VM's placement preferences that the host matches.
    pub preference: i32,
    /// Score from the VM's affinity rules that the host matches.
    pub affinity: i32,
    /// Score from VMs on the host that this VM should avoid.
    pub anti_affinity: i32,
    /// Score from the other replicas of the VM's group on the host.
    pub replicas: i32,
    /// Score from the VM's earlier runs on the host.
    pub history: i32,
}

impl Points {
    pub fn total(self) -> i32 {
        self.by_spec().saturating_add(self.history)
    }

    /// The part of a host's score that depends only on the VM's spec and group.
    pub(super) fn by_spec(self) -> i32 {
        self.preference
            .saturating_add(self.affinity)
            .saturating_add(self.anti_affinity)
            .saturating_add(self.replicas)
    }
}

/// The scores of the hosts that have one for this VM. All others score 0.
pub(super) fn points(
    state: &ClusterState,
    affinity_index: &AffinityIndex,
    requirements: &VmRequirements,
    vm: &Vm,
) -> BTreeMap<NodeId, Points> {
    let mut points: BTreeMap<NodeId, Points> = BTreeMap::new();
    for preference in &requirements.preferences {
        for (&node, _) in
            state.nodes.iter().filter(|(_, host)| preference.holds(host.label(&preference.label)))
        {
            points.entry(node).or_default().preference += PREFERENCE;
        }
    }
    if vm.last_host.is_none()
        && let Some(node) = declaring_node(state, vm)
    {
        points.entry(node).or_default().preference += PREFERENCE;
    }
    for peers in &requirements.affinity {
        affinity_index.each(peers, |node, _| points.entry(node).or_default().affinity += AFFINITY);
    }
    for peers in &requirements.anti_affinity {
        affinity_index.each(peers, |node, count| {
            let away = i32::try_from(count).unwrap_or(i32::MAX).saturating_mul(ANTI_AFFINITY);
            let score = points.entry(node).or_default();
            score.anti_affinity = score.anti_affinity.saturating_add(away);
        });
    }
    let group = vm.rollout.group.as_ref().or(vm.rollout.beside.as_ref());
    for node in group.into_iter().flat_map(|group| affinity_index.replica_hosts(group)) {
        points.entry(node).or_default().replicas += REPLICA;
    }
    // A second instance does not avoid the replica that it replaces.
    if vm.rollout.beside.is_some()
        && let Some(node) = vm.last_host
    {
        points.entry(node).or_default().replicas -= REPLICA;
    }
    for &node in &vm.failed_on {
        points.entry(node).or_default().history = FAILED_BEFORE;
    }
    if let Some((node, score)) = history(vm) {
        points.entry(node).or_default().history = score;
    }
    points
}

/// The node that is named like the configuration whose `microvm.vms` has the guest. It has the guest's bridge and routes.
fn declaring_node(state: &ClusterState, vm: &Vm) -> Option<NodeId> {
    let host = VmName::of_configuration(&state.target_spec(vm)?.runner.declared_in.clone()?).ok()?;
    state.nodes.iter().find(|(_, node)| node.name.as_str() == host.as_str()).map(|(id, _)| *id)
}

/// The VM's last host, and the score bonus or penalty that this host gets for the VM's last run there.
fn history(vm: &Vm) -> Option<(NodeId, i32)> {
    let points = match &vm.run {
        _ if vm.moves_from.is_some() && vm.moves_from == vm.last_host => LEAVES,
        Run::Unplaced { why: Unplaced::Failed { generation, .. } } if *generation == vm.target => FAILED_HERE,
        // The VM's last host gets no score bonus if it was lost.
        Run::Unplaced { why: Unplaced::Lost { .. } } => 0,
        Run::Unplaced { .. } | Run::Placed { .. } => STAYS,
    };
    vm.last_host.map(|host| (host, points))
}
