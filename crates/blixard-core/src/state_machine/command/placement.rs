//! Commands about placed VMs.

use blixard_types::{Epoch, NodeId, VmId};

use crate::state_machine::state::Preemption;

/// A change that affects placed VMs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlacementCommand {
    /// Starts a rebalance, replacing any running one.
    Rebalance {
        /// The placements to end, in order.
        moves: Vec<(VmId, Epoch)>,
        /// Maximum number of VMs that move at the same time.
        max_parallel: u32,
    },
    /// Ends a rebalance. Moves in progress finish.
    EndRebalance,
    /// Enables or disables preemption.
    SetPreemption { preemption: Preemption },
    /// Sets or clears a VM's standby host.
    SetStandby {
        vm: VmId,
        /// The VM's current epoch.
        epoch: Epoch,
        /// The standby host, or `None` to release it.
        node: Option<NodeId>,
    },
    /// Stops a VM to free capacity for another.
    Preempt {
        /// The VM that is stopped.
        vm: VmId,
        /// The epoch to end.
        epoch: Epoch,
        /// The pending VM with a higher priority.
        by: VmId,
    },
}
