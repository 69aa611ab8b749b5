//! Commands about leases, and about hosts that are lost, cordoned or draining.

use blixard_types::{DaemonId, Incarnation, NodeId, Revision};

use crate::fencing::LeaseTimings;
use crate::state_machine::state::{Eligibility, LeaderStamp};

/// A change to the state of hosts and their leases.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FenceCommand {
    /// A host's heartbeat timeout has passed, so its lease has expired and no fenced VM runs there.
    NodeLost {
        node: NodeId,
        /// The leadership that made the decision.
        stamp: LeaderStamp,
    },
    /// A lost host sends heartbeats again.
    NodeBack {
        node: NodeId,
        /// The leadership that made the decision.
        stamp: LeaderStamp,
    },
    /// An operator confirms that a host is powered off.
    DeclareLost { node: NodeId },
    /// A host confirms that its fenced VMs stop when its lease expires.
    FenceArmed {
        node: NodeId,
        daemon: DaemonId,
        /// The revision of the grant that it holds.
        held: Revision,
    },
    /// Changes the lease timings.
    SetLeaseTimings { timings: LeaseTimings },
    /// All leases from before the last timing change have expired.
    CommitLeaseTimings {
        /// The leadership that made the decision.
        stamp: LeaderStamp,
        /// The revision of that change, because another may have followed.
        since: Revision,
    },
    /// The cluster was recovered or restored. Fenced VMs are rescheduled after the quarantine.
    BeginIncarnation {
        /// Higher than the last incarnation, and not used by any other recovery or restore.
        incarnation: Incarnation,
        /// In a recovery, the only remaining server. All other nodes are cut off.
        survivor: Option<NodeId>,
    },
    /// All leases of earlier incarnations have expired.
    EndQuarantine {
        /// The leadership that made the decision.
        stamp: LeaderStamp,
    },
    /// Moves all VMs off a host.
    Drain {
        node: NodeId,
        /// Maximum number of VMs that move at the same time.
        max_parallel: u32,
        /// The time, by the leader's clock, after which all remaining VMs are stopped.
        within_ms: Option<u64>,
    },
    /// Sets whether a host accepts placements.
    SetEligibility { node: NodeId, eligibility: Eligibility },
}
