//! What a host keeps of vms that run elsewhere, so that they can come to it at once.

use std::collections::BTreeSet;

use blixard_types::{ClosureRef, Epoch, GenerationNumber, NodeId};

use super::{Index, RunIntent};
use crate::state_machine::state::{ClusterState, Deletion, Vm};

/// Copies for a vm that is not placed on the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StandbyCopy {
    /// The placement at which the host was chosen: what it says of its copies names it.
    pub epoch: Epoch,
    /// The generations whose roots it keeps.
    pub retained: BTreeSet<GenerationNumber>,
    /// What it is to get.
    pub lacks: Option<Box<WantedClosure>>,
}

/// A generation's closure, and who has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WantedClosure {
    /// The generation.
    pub generation: GenerationNumber,
    /// Its runner's closure.
    pub closure: ClosureRef,
    /// The nodes that have it, the likeliest first.
    pub sources: Vec<NodeId>,
}

impl RunIntent {
    /// The closure that it needs.
    #[must_use]
    pub fn wanted(&self) -> WantedClosure {
        let Self { generation, closure, sources, .. } = self;
        WantedClosure { generation: *generation, closure: closure.clone(), sources: sources.clone() }
    }
}

impl Index {
    /// What a host keeps of a vm that is not placed there.
    pub(super) fn copy(&self, state: &ClusterState, vm: &Vm, host: NodeId) -> Option<StandbyCopy> {
        let standby = vm.standbys.iter().find(|one| one.node == host)?;
        let is_next = vm.standbys.next.as_ref().is_some_and(|next| next.node == host);
        let lacks = is_next && vm.deletion == Deletion::Keep && !standby.has.contains(&vm.target);
        let target = vm.target_generation().filter(|_| lacks);
        let wanted = target.map(|generation| {
            let (closure, sources) =
                (generation.closure.clone(), self.sources(state, &generation.closure, host));
            Box::new(WantedClosure { generation: vm.target, closure, sources })
        });
        let retained = vm.generations.keys().copied().collect();
        Some(StandbyCopy { epoch: standby.epoch, retained, lacks: wanted })
    }
}
