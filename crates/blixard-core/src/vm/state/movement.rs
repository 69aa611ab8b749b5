//! One query for the three ways in which a VM leaves its host, each of which has its own record.

use blixard_model::{NodeId, VmId};

use crate::data::state::Operation;
use crate::model::{ClusterState, Surge};

/// A move that has begun. It ends when the VM is healthy on another host, or fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Movement {
    /// The VM stops, and the scheduler places it again.
    Restart { from: NodeId },
    /// A second instance boots elsewhere, and takes over.
    Surge { from: NodeId },
    /// An operation takes the VM to a chosen host, with its volumes or its memory.
    Transfer { from: NodeId },
}

impl Movement {
    pub const fn source(self) -> NodeId {
        let (Self::Restart { from } | Self::Surge { from } | Self::Transfer { from }) = self;
        from
    }
}

impl ClusterState {
    /// How a VM is moving. A second instance is a part of its VM's move, and has none of its own.
    pub fn movement(&self, id: &VmId) -> Option<Movement> {
        if let Some(moved) = self.data.operations.get(id).and_then(Operation::as_move) {
            return Some(Movement::Transfer { from: moved.from });
        }
        if let Some(&Surge::Move { from }) = self.rollouts.surges.get(id) {
            return Some(Movement::Surge { from });
        }
        let from = self.vms.get(id).filter(|vm| vm.wanted())?.moves_from?;
        (self.owner_of(id) == id).then_some(Movement::Restart { from })
    }

    /// Whether a VM is moving away from `host`.
    pub fn is_moving_from(&self, id: &VmId, host: NodeId) -> bool {
        self.movement(id).is_some_and(|movement| movement.source() == host)
    }
}
