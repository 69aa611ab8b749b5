//! Which nodes have what a vm should run, and why it is only one.

use blixard_types::{NodeId, VmId};

use crate::state_machine::state::{ClusterState, HealthStatus, Phase, Presence, Run, Vm};

/// Who has the closure of the generation that a vm should run.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClosureLocations {
    /// The nodes that have it and are there, the vm's own first.
    pub nodes: Vec<NodeId>,
    /// Why it is not on two of them.
    pub alone: Option<NoStandbyReason>,
}

/// Why no second node has what a vm should run: without that one it could not start anywhere.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoStandbyReason {
    /// A deployment makes it anew.
    #[error("no node that is there has it; `blixard deploy` builds it again")]
    Nobody,
    /// Another host is getting it.
    #[error("{0} is getting a copy")]
    Coming(String),
    /// Another host cannot get it.
    #[error("{host} cannot get a copy: {last_error}")]
    Trouble {
        /// That host.
        host: String,
        /// Why.
        last_error: String,
    },
    /// Its volumes are on that one.
    #[error("its volumes keep it on one host")]
    Volumes,
    /// It is a task.
    #[error("it is a task, for which no copies are kept")]
    Task,
    /// Its spec says that it stays.
    #[error("its `placement.onPartition` keeps it on its host")]
    Stays,
    /// It does not run.
    #[error("copies are made once it runs")]
    NotYet,
    /// The others refuse it.
    #[error("no other host could take it: `blixard vm explain {0}` says why")]
    NoHost(VmId),
}

/// Who has what a vm should run.
#[must_use]
pub fn closure_locations(state: &ClusterState, id: &VmId, vm: &Vm) -> ClosureLocations {
    let builder = vm.target_generation().and_then(|target| target.builder);
    let copies = vm.standbys.iter().filter(|one| one.has.contains(&vm.target)).map(|one| one.node);
    let here = |node: &NodeId| state.nodes.get(node).is_some_and(|node| node.presence == Presence::Present);
    let mut nodes: Vec<NodeId> = Vec::new();
    for node in on_its_host(vm).into_iter().chain(builder).chain(copies).filter(here) {
        if !nodes.contains(&node) {
            nodes.push(node);
        }
    }
    let alone = (nodes.len() < 2).then(|| why(state, id, vm, nodes.is_empty()));
    ClosureLocations { nodes, alone }
}

/// The host of a vm once it has started what it should run.
fn on_its_host(vm: &Vm) -> Option<NodeId> {
    match &vm.run {
        Run::Placed { node, phase: Phase::Running { generation, .. }, .. } if *generation == vm.target => {
            Some(*node)
        }
        Run::Placed { .. } | Run::Unplaced { .. } => None,
    }
}

fn why(state: &ClusterState, id: &VmId, vm: &Vm, nobody: bool) -> NoStandbyReason {
    if nobody {
        return NoStandbyReason::Nobody;
    }
    let spec = state.target_spec(vm);
    if state.is_task(vm) {
        return NoStandbyReason::Task;
    }
    if spec.is_some_and(|spec| state.pin(id, vm, spec).is_some()) {
        return NoStandbyReason::Volumes;
    }
    if let Some(next) = &vm.standbys.next {
        let host = state.nodes.get(&next.node).map(|node| node.name.to_string()).unwrap_or_default();
        return match &next.last_error {
            Some(last_error) => NoStandbyReason::Trouble { host, last_error: last_error.clone() },
            None => NoStandbyReason::Coming(host),
        };
    }
    match &vm.run {
        _ if spec.is_some_and(blixard_types::Spec::keeps_in_partition) => NoStandbyReason::Stays,
        Run::Placed { phase: Phase::Running { health: HealthStatus::Healthy, .. }, .. } => {
            NoStandbyReason::NoHost(id.clone())
        }
        Run::Placed { .. } | Run::Unplaced { .. } => NoStandbyReason::NotYet,
    }
}
