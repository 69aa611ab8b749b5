//! Which nodes have a VM's closure, and why there is no second copy.

use blixard_model::{NodeId, VmId};

use crate::model::{ClusterState, HealthStatus, Phase, Presence, Run, Unplaced, Vm};

/// The nodes that have the closure of a VM's target generation.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClosureLocations {
    /// The nodes that have the VM's closure and are not lost, the VM's host first.
    pub nodes: Vec<NodeId>,
    /// Why fewer than two nodes have the VM's closure.
    pub alone: Option<NoStandbyReason>,
}

/// Why no second node has a VM's closure. If the only copy is lost, the VM cannot start anywhere.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoStandbyReason {
    #[error("no reachable node has the VM's closure; run `blixard deploy` to rebuild it")]
    NoCopy,
    #[error("host {0} is fetching a copy of the VM's closure")]
    Fetching(String),
    #[error("host {host} cannot fetch a copy of the VM's closure: {last_error}")]
    FetchFailed { host: String, last_error: String },
    #[error("the VM's volumes pin it to one host")]
    Volumes,
    #[error("`placement.onPartition` keeps the VM on its host, so it needs no standby copy")]
    KeptInPartition,
    /// The VM gets a standby host only once it is healthy.
    #[error("the VM's closure is copied to a standby host once the VM is running")]
    NotYet,
    #[error("the cluster has no other node to keep a copy of the VM's closure")]
    SingleNode,
    #[error("no other node is eligible to run the VM; see `blixard vm explain {0}`")]
    NoHost(VmId),
}

/// Finds the nodes that have a VM's closure.
pub fn closure_locations(state: &ClusterState, id: &VmId, vm: &Vm) -> ClosureLocations {
    let nodes = holders(state, vm);
    let alone = (nodes.len() < 2).then(|| why(state, id, vm, nodes.is_empty()));
    ClosureLocations { nodes, alone }
}

/// See [`ClosureLocations::nodes`].
pub(super) fn holders(state: &ClusterState, vm: &Vm) -> Vec<NodeId> {
    let builder = vm.target_generation().and_then(|target| target.builder);
    let copies =
        vm.standbys.iter().filter(|standby| standby.has.contains(&vm.target)).map(|standby| standby.node);
    let here = |node: &NodeId| state.nodes.get(node).is_some_and(|node| node.presence == Presence::Present);
    let mut nodes: Vec<NodeId> = Vec::new();
    for node in on_its_host(vm).into_iter().chain(builder).chain(copies).filter(here) {
        if !nodes.contains(&node) {
            nodes.push(node);
        }
    }
    nodes
}

/// The VM's host, if the VM runs the generation that it should run, or has completed it there.
fn on_its_host(vm: &Vm) -> Option<NodeId> {
    match &vm.run {
        Run::Placed { node, phase: Phase::Running { generation, .. }, .. } if *generation == vm.target => {
            Some(*node)
        }
        Run::Unplaced { why: Unplaced::Succeeded { generation, .. } } if *generation == vm.target => {
            vm.last_host
        }
        Run::Placed { .. } | Run::Unplaced { .. } => None,
    }
}

fn why(state: &ClusterState, id: &VmId, vm: &Vm, no_copy: bool) -> NoStandbyReason {
    if no_copy {
        return NoStandbyReason::NoCopy;
    }
    if state.nodes.len() == 1 {
        return NoStandbyReason::SingleNode;
    }
    let spec = state.target_spec(vm);
    if spec.is_some_and(|spec| state.pin(id, vm, spec).is_some()) {
        return NoStandbyReason::Volumes;
    }
    if let Some(next) = &vm.standbys.next {
        let host = state.nodes.get(&next.node).map_or_default(|node| node.name.to_string());
        return match &next.last_error {
            Some(last_error) => NoStandbyReason::FetchFailed { host, last_error: last_error.clone() },
            None => NoStandbyReason::Fetching(host),
        };
    }
    match &vm.run {
        _ if spec.is_some_and(blixard_model::Definition::keeps_in_partition) => {
            NoStandbyReason::KeptInPartition
        }
        Run::Placed { phase: Phase::Running { health: HealthStatus::Healthy, .. }, .. } => {
            NoStandbyReason::NoHost(id.clone())
        }
        Run::Placed { .. } | Run::Unplaced { .. } => NoStandbyReason::NotYet,
    }
}
