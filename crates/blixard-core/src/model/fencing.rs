//! The replicated lease state: whether leases have deadlines, and their timings.
//!
//! ```text
//! one host ── a second host registers ──▶ leases required ── it leaves ──▶ one host
//!  no deadline         all grants have a deadline from here on; a host gets no
//!                      placements until every other host is fenced (FenceArmed)
//! ```

use blixard_model::{Incarnation, NodeId, Revision};
use serde::{Deserialize, Serialize};

use super::ClusterState;
use crate::model::timings::LeaseTimings;
use crate::time::UnixMillis;

/// The replicated, cluster-wide settings and status of host leases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Fencing {
    /// The state revision since which the cluster has more than one host. While it is set, every lease has a deadline.
    pub since: Option<Revision>,
    /// Whether any host may ever have received a lease that expires.
    #[serde(default)]
    pub deadlines: Deadlines,
    /// The current lease duration, heartbeat interval and related timings.
    #[serde(rename = "times")]
    pub timings: LeaseTimings,
    /// The previous lease timings, until all leases granted with them have expired.
    #[serde(rename = "settling")]
    pub pending_change: Option<LeaseTimings>,
    /// The state revision at which the pending change of the lease timings was made.
    #[serde(default)]
    #[serde(rename = "settlingSince")]
    pub pending_change_since: Revision,
    /// The longest heartbeat timeout before any change of the lease timings. 0 if the timings never changed.
    #[serde(default)]
    #[serde(rename = "longestSilenceMs")]
    pub max_heartbeat_timeout_ms: u64,
    /// Whether VM placement waits for the leases from before a recovery or restore to expire.
    pub quarantine: Quarantine,
}

/// Whether a lease with a deadline can ever have been granted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Deadlines {
    /// There has only ever been one host, so the lease timings can change without a wait.
    #[default]
    NeverGranted,
    /// Leases that expire may have been granted, because the cluster has had at least two hosts.
    Granted,
}

/// Whether VM placement waits for the leases from before a recovery or restore to expire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Quarantine {
    /// All leases from before the last recovery or restore have expired.
    #[default]
    Over,
    /// Some leases from before the last recovery or restore may still be valid.
    Waiting,
}

/// Identifies the leader that proposed a command, by cluster incarnation and Raft term. The command is rejected under
/// any other leader, because heartbeat timeouts do not carry over to the next leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LeaderStamp {
    /// The cluster's incarnation: a number that each recovery or restore raises.
    pub incarnation: Incarnation,
    pub term: u64,
}

/// Whether a host's VMs stop when its lease expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fence {
    /// The node needs no lease, because it does not run VMs.
    None,
    /// The host was assigned VMs without a lease deadline, and has not confirmed that it has one now.
    #[default]
    Open,
    /// All of the host's leases had a deadline, or the host has confirmed that it holds such a lease.
    Armed,
    /// The host may hold a lease without a deadline, because failover is or was paused. Unlike with `Open`, VMs may
    /// still be placed on other hosts.
    Disarmed,
}

/// Whether a host is considered alive, or has been marked as lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Presence {
    /// The host is not known to be lost.
    #[default]
    Present,
    /// An operator declared the host lost. Its lease is not renewed, and the VMs that depend on the lease are
    /// rescheduled only after the heartbeat timeout.
    DeclaredLost,
    /// The host is lost, and no VM that depends on its lease runs there. Its lease is not renewed until `NodeBack` is
    /// in the log.
    Lost,
}

/// Whether new VMs may be placed on a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Eligibility {
    /// The host accepts new VMs.
    #[default]
    Open,
    /// The host accepts no new VMs. Its VMs stay.
    Cordoned,
    /// The host accepts no new VMs, and its VMs are moved away.
    Draining {
        /// Maximum number of VMs that move at the same time.
        max_parallel: u32,
        /// When all VMs that remain on the draining host are stopped, whether or not they can be placed elsewhere.
        #[serde(default)]
        deadline: Option<UnixMillis>,
    },
}

impl Fencing {
    /// Whether any host may hold a lease with a deadline, including one from before a recovery or restore.
    pub(crate) fn may_be_held(&self) -> bool {
        self.deadlines == Deadlines::Granted || self.quarantine == Quarantine::Waiting
    }

    /// The heartbeat timeout (W) that outlasts every lease that may still be valid (lease rule R12).
    #[must_use]
    pub fn heartbeat_timeout_ms(&self) -> u64 {
        let before = self.pending_change.map_or(0, |timings| timings.heartbeat_timeout_ms);
        self.timings.heartbeat_timeout_ms.max(before)
    }

    /// How long a recovered or restored cluster waits for the earlier leases to expire (lease rule R10): the longest
    /// heartbeat timeout that the state records. Timings that were set after the backup are unknown.
    #[must_use]
    pub fn quarantine_ms(&self) -> u64 {
        self.heartbeat_timeout_ms().max(self.max_heartbeat_timeout_ms)
    }
}

impl ClusterState {
    /// The nodes that are hosts or still run VMs.
    pub fn hosts(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(|(_, node)| node.fence != Fence::None).map(|(&id, _)| id)
    }

    /// The hosts that may run VMs without a lease deadline. While one exists, no VM is placed on any other host.
    pub fn unfenced(&self) -> impl Iterator<Item = NodeId> {
        let open = self.nodes.iter().filter(|(_, node)| node.fence == Fence::Open);
        open.filter(|(_, node)| node.presence != Presence::Lost).map(|(&id, _)| id)
    }
}
