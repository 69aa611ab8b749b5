//! The record of a VM's move to another host.
//!
//! ```text
//! live      preparing ─▶ fetching ─▶ starting ─▶ copying ─▶ verifying ─▶ migrating ─▶ switching ─▶ BOOTING
//! restart   preparing ─▶ fetching ─────────────▶ copying ─▶ verifying ─▶ stopping ──▶ switching ─▶ BOOTING
//! offline   preparing ─▶ fetching ─▶ stopping ─▶ copying ─▶ verifying ───────────────────────────▶ BOOTING
//! ```
//! Entering `booting` is the commit. Until then, the volumes on the source are the current ones.
//!
//! From state machine version 12, `comparing` follows a live move's `fetching`, and may change its method.

use std::collections::BTreeMap;

use blixard_model::{DaemonId, Epoch, Incarnation, NodeId, Sha256Hash, VmId};
use serde::{Deserialize, Serialize};

use super::{Data, Operation, OperationKind, OperationPhase};
use crate::model::{InPartition, Usage};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Move {
    pub from: NodeId,
    pub to: NodeId,
    pub method: MoveMethod,
    /// The reserved epoch. It is the instance of the new volumes, and the placement of a guest that moves live.
    pub epoch: Epoch,
    pub in_partition: InPartition,
    /// What is reserved on the target until the commit.
    pub reserved: Usage,
    /// The daemons of the source and the target. A copy does not outlive either.
    pub daemons: [DaemonId; 2],
    pub incarnation: Incarnation,
    /// Whether a drain began the move. It then respects the budget of the VM's group.
    pub is_drain: bool,
    /// Whether the VM was healthy when its guest was paused.
    pub was_healthy: bool,
    /// The pause of a live move, as the hypervisor counts it. It excludes the commit.
    pub downtime_ms: Option<u64>,
    /// Set for a move that has begun as a live one, if both hosts have state machine version 12.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comparison: Option<Comparison>,
}

/// A guest that moves live goes on reading its store image, now from the target's copy. Two builds of one store path can
/// differ, so the hosts compare their copies of the closure first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Comparison {
    /// The method if the copies differ. `None` if the move must be live.
    pub fallback: Option<MoveMethod>,
    /// Of each host that has reported.
    pub digests: BTreeMap<NodeId, Sha256Hash>,
}

impl Move {
    pub(crate) fn has_different_closures(&self) -> bool {
        let mut digests = self.comparison.iter().flat_map(|comparison| comparison.digests.values());
        digests.next().is_some_and(|first| digests.any(|other| other != first))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MoveMethod {
    /// The volumes and the memory are copied while the guest runs.
    Live,
    /// The volumes are copied while the guest runs, and until it has shut down.
    Restart,
    /// The volumes, if there are any, are copied while the VM has no placement.
    Offline,
}

impl MoveMethod {
    /// The phases that the source executes in one task, in order.
    pub const fn transfer_phases(self) -> &'static [OperationPhase] {
        match self {
            Self::Live => &[OperationPhase::Copying, OperationPhase::Verifying, OperationPhase::Migrating],
            Self::Restart => &[OperationPhase::Copying, OperationPhase::Verifying, OperationPhase::Stopping],
            Self::Offline => &[OperationPhase::Copying, OperationPhase::Verifying],
        }
    }
}

impl Operation {
    pub fn as_move(&self) -> Option<&Move> {
        match &self.kind {
            OperationKind::Move(moved) => Some(moved),
            _ => None,
        }
    }

    /// The move, until it is committed.
    pub fn pending_move(&self) -> Option<&Move> {
        if self.is_committed() { None } else { self.as_move() }
    }
}

impl Data {
    /// The move of a VM that is not committed yet.
    pub fn pending_move(&self, vm: &VmId) -> Option<(&Operation, &Move)> {
        let operation = self.operations.get(vm)?;
        Some((operation, operation.pending_move()?))
    }

    /// What each move has reserved on its target.
    pub(crate) fn arrivals(&self) -> impl Iterator<Item = (NodeId, Usage)> {
        self.operations.values().filter_map(Operation::pending_move).map(|moved| (moved.to, moved.reserved))
    }

    pub(crate) fn arriving_on(&self, host: NodeId) -> Usage {
        self.arrivals().filter(|(to, _)| *to == host).fold(Usage::default(), |sum, (_, usage)| sum.and(usage))
    }
}
