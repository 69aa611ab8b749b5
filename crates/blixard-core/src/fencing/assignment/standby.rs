//! Standby copies: closures that a host keeps for VMs that run elsewhere, so that they can fail over quickly.

use std::collections::BTreeSet;

use blixard_model::{ClosureRef, Epoch, GenerationNumber, NodeId};

use super::{Index, RunIntent};
use crate::model::{ClusterState, Deletion, Vm};

/// A standby copy: the Nix closure that a host keeps for a VM that runs elsewhere, so that the VM can fail over
/// quickly.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StandbyCopy {
    /// The VM's epoch when this host became its standby host. The host's reports about prefetching the VM's closure
    /// carry this epoch.
    pub epoch: Epoch,
    /// The VM generations whose closures the standby host protects from garbage collection.
    pub retained: BTreeSet<GenerationNumber>,
    /// The VM's closure that the standby host still lacks and must prefetch, if any.
    pub lacks: Option<Box<WantedClosure>>,
}

/// A generation's closure and the nodes that have it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WantedClosure {
    pub generation: GenerationNumber,
    /// The Nix closure of the runner, the package that starts the VM.
    pub closure: ClosureRef,
    /// The nodes to fetch the closure from, ordered by how likely they are to have it.
    pub sources: Vec<NodeId>,
}

impl RunIntent {
    /// The Nix closure that the host needs to run this VM.
    pub fn wanted(&self) -> WantedClosure {
        let Self { generation, closure, sources, .. } = self;
        WantedClosure { generation: *generation, closure: closure.clone(), sources: sources.clone() }
    }
}

impl Index {
    /// The standby copy (a closure prefetched for failover) that a host keeps for a VM, if any.
    pub(super) fn copy(&self, state: &ClusterState, vm: &Vm, host: NodeId) -> Option<StandbyCopy> {
        let standby = vm.standbys.iter().find(|standby| standby.node == host)?;
        let is_next = vm.standbys.next.as_ref().is_some_and(|next| next.node == host);
        let is_lacking = is_next && vm.deletion == Deletion::Keep && !standby.has.contains(&vm.target);
        let lacks = if is_lacking { self.wanted_closure(state, vm, host) } else { None };
        Some(StandbyCopy { epoch: standby.epoch, retained: vm.generations.keys().copied().collect(), lacks })
    }

    /// The closure of a VM's target generation, and where `host` can fetch it.
    pub(super) fn wanted_closure(
        &self,
        state: &ClusterState,
        vm: &Vm,
        host: NodeId,
    ) -> Option<Box<WantedClosure>> {
        let closure = vm.target_generation()?.closure.clone();
        let sources = self.sources(state, &closure, host);
        Some(Box::new(WantedClosure { generation: vm.target, closure, sources }))
    }
}
