//! Commands about VMs that are already placed: rebalancing, preemption and standby hosts.

use blixard_model::{Epoch, NodeId, VmId};
use serde::{Deserialize, Serialize};

use crate::model::Preemption;

/// A change that affects placed VMs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub enum PlacementCommand {
    /// Starts moving VMs to even out the hosts' load, replacing any running rebalance.
    Rebalance {
        /// The VMs to move to other hosts, in order.
        moves: Vec<(VmId, Epoch)>,
        /// Maximum number of VMs that move at the same time.
        max_parallel: u32,
    },
    /// Ends a rebalance of VMs between hosts. VM moves that are in progress finish.
    EndRebalance,
    /// Sets whether a higher-priority VM may stop lower-priority VMs to get their capacity.
    SetPreemption { preemption: Preemption },
    /// Sets or clears a VM's standby host, which prefetches the VM's closure for failover.
    SetStandby {
        vm: VmId,
        epoch: Epoch,
        /// The host that must prefetch the VM's closure for failover, or `None` to release the current one.
        node: Option<NodeId>,
    },
    /// Stops a VM to free capacity for another.
    Preempt {
        /// The lower-priority VM to stop.
        vm: VmId,
        /// The epoch of the preempted VM's placement, which ends.
        epoch: Epoch,
        /// The pending VM with a higher priority.
        by: VmId,
    },
}
