//! Commands about leases, and about hosts that are lost, cordoned or draining.

use blixard_model::{DaemonId, Incarnation, NodeId, Revision};
use serde::{Deserialize, Serialize};

use super::state::timings::LeaseTimings;
use crate::model::{Eligibility, LeaderStamp};

/// A change to the state of hosts and their leases.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub enum FenceCommand {
    /// A host's heartbeat timeout has passed, so its lease has expired and no VM that depends on the lease runs there.
    NodeLost {
        node: NodeId,
        /// The cluster incarnation and Raft term of the leader that decides. Decisions of a former leader are rejected.
        stamp: LeaderStamp,
    },
    /// A host that was marked as lost sends heartbeats again.
    NodeBack {
        node: NodeId,
        /// The cluster incarnation and Raft term of the leader that decides. Decisions of a former leader are rejected.
        stamp: LeaderStamp,
    },
    /// An operator confirms that a host is powered off.
    DeclareLost { node: NodeId },
    /// A host confirms that it enforces its lease: the VMs that depend on the lease stop when it expires.
    FenceArmed {
        node: NodeId,
        daemon: DaemonId,
        /// The state revision of the VM assignments that the host holds.
        held: Revision,
    },
    /// Changes the lease timings.
    SetLeaseTimings { timings: LeaseTimings },
    /// Completes a change of the lease timings, because all leases from before that change have expired.
    CommitLeaseTimings {
        /// The cluster incarnation and Raft term of the leader that decides. Decisions of a former leader are rejected.
        stamp: LeaderStamp,
        /// The state revision of the lease timing change to commit, because another change may have followed.
        since: Revision,
    },
    /// The cluster was recovered or restored. VMs that depend on a lease are rescheduled once all earlier leases have
    /// expired.
    BeginIncarnation {
        /// The cluster's new incarnation number. It is higher than the last incarnation, and not used by any other
        /// recovery or restore.
        incarnation: Incarnation,
        /// In a recovery, the only remaining server. All other nodes are cut off.
        survivor: Option<NodeId>,
    },
    /// Allows VM placement again, because all leases from before a recovery or restore have expired.
    EndQuarantine {
        /// The cluster incarnation and Raft term of the leader that decides. Decisions of a former leader are rejected.
        stamp: LeaderStamp,
    },
    /// Moves all VMs off a host.
    Drain {
        node: NodeId,
        /// Maximum number of VMs that move at the same time.
        max_parallel: u32,
        /// The time, by the leader's clock, after which all VMs that remain on the draining host are stopped.
        within_ms: Option<u64>,
        /// Whether VMs also leave with their local volumes, and live where they can.
        moves_volumes: bool,
    },
    /// Sets whether new VMs may be placed on a host.
    SetEligibility { node: NodeId, eligibility: Eligibility },
    /// Removes the deadlines from all leases, and stops declaring hosts lost. Requires state machine version 3.
    PauseFailover {
        /// The server that is shutting down although the quorum depends on it, or `None` for an operator's request.
        server: Option<NodeId>,
    },
    /// Ends a pause of failover.
    ResumeFailover {
        /// The server that has restarted and no longer needs failover paused. `None` is an operator's request, which
        /// ends the pause regardless of who started it.
        server: Option<NodeId>,
    },
    /// A host confirms a pause of failover: it has received a lease without a deadline.
    ConfirmPause {
        node: NodeId,
        /// The revision of the cluster state at which the confirmed pause of failover began.
        since: Revision,
    },
    /// A host's daemon is stopping, and may be granted a longer lease. Requires state machine version 3.
    ExtendLease { node: NodeId, daemon: DaemonId },
    /// A host's extended lease has expired, or its lease watchdog has dropped it for a later daemon.
    EndExtension {
        node: NodeId,
        /// The revision of the cluster state that recorded the lease extension to end, because another extension may
        /// have followed.
        since: Revision,
        /// The cluster incarnation and Raft term of the leader that waited for the extended lease to expire.
        stamp: LeaderStamp,
    },
}
