//! The record of a rebalance in progress.

use std::collections::{BTreeSet, VecDeque};

use blixard_model::{Epoch, VmId};
use serde::{Deserialize, Serialize};

/// Maximum number of moves in one rebalance, so that they fit into one command.
pub const MOVES_MAX: usize = 256;

/// A rebalance in progress, which moves VMs to even out the load of the hosts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Rebalancing {
    /// Maximum number of VMs that move at the same time.
    pub max_parallel: u32,
    /// The VMs that the rebalance has yet to move, in order.
    pub moves: VecDeque<(VmId, Epoch)>,
    /// The VMs that the rebalance has started to move.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub moved: BTreeSet<VmId>,
}
