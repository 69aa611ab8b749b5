//! The replicated lease state: whether leases have deadlines, and their timings.
//!
//! ```text
//! one host ── a second host registers ──▶ leases required ── it leaves ──▶ one host
//!  no deadline         all grants have a deadline from here on; a host gets no
//!                      placements until every other host is fenced (FenceArmed)
//! ```
//!
//! It has two exceptions to prompt failover: a pause, and the longer lease of a host whose daemon restarts.
//!
//! ```text
//! Armed ── PauseFailover ──▶ Disarmed ── ResumeFailover, then the host confirms a deadline (FenceArmed) ──▶ Armed
//! ```

pub mod timings;

use std::collections::BTreeSet;

use blixard_model::definition::OnPartition;
use blixard_model::{DaemonId, Definition, Incarnation, NodeId, Revision};
use serde::{Deserialize, Serialize};

use crate::model::{ClusterState, InPartition, Vm};
use crate::time::UnixMillis;
use timings::{CLOCK_RATE_ERROR, LeaseTimings};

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
    pub fn heartbeat_timeout_ms(&self) -> u64 {
        let before = self.pending_change.map_or(0, |timings| timings.heartbeat_timeout_ms);
        self.timings.heartbeat_timeout_ms.max(before)
    }

    /// How long a recovered or restored cluster waits for the earlier leases to expire (lease rule R10): the longest
    /// heartbeat timeout that the state records. Timings that were set after the backup are unknown.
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

/// Why failover is paused. Leases then have no deadline, and no host is declared lost automatically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Pause {
    /// The revision of the cluster state at which the pause of failover began. Leases that are granted from then on
    /// have no deadline.
    pub since: Revision,
    pub by_operator: bool,
    /// The servers that have paused failover because the quorum depends on them, and are not back yet.
    pub for_servers: BTreeSet<NodeId>,
    /// The hosts that may still hold a lease with a deadline from before the pause of failover.
    pub unconfirmed: BTreeSet<NodeId>,
}

/// A longer lease that a host may hold because its daemon was stopped on purpose. The host cannot be declared lost
/// until a leader has waited for that lease to expire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct LeaseExtension {
    /// The daemon that is being stopped on purpose. No other daemon gets the longer lease.
    pub daemon: DaemonId,
    /// The duration of the longer lease that a host holds while its daemon is stopped on purpose.
    pub lease_ms: u64,
    /// The revision of the cluster state that recorded the lease extension, which distinguishes it from the host's
    /// other extensions.
    pub since: Revision,
}

impl ClusterState {
    /// The duration of the next ordinary lease that the leader grants, or `None` if leases have no deadline.
    pub fn lease_ms(&self) -> Option<u64> {
        (self.fencing.since.is_some() && self.pause.is_none()).then_some(self.fencing.timings.lease_ms)
    }

    /// The lease that a host's daemon can obtain when it is stopped on purpose. 0 if it can obtain none.
    pub fn restart_lease_ms(&self, host: NodeId) -> u64 {
        let session = self.nodes.get(&host).and_then(|node| node.session.as_ref());
        session.map_or(0, |session| session.facts.restart_lease_ms)
    }

    /// How long a leader waits until an extended lease of this duration has expired and its VMs are dead.
    pub fn extension_timeout_ms(&self, lease_ms: u64) -> u64 {
        let drifted = lease_ms.saturating_mul(CLOCK_RATE_ERROR + 1).div_ceil(CLOCK_RATE_ERROR - 1);
        drifted.saturating_add(self.fencing.heartbeat_timeout_ms())
    }

    /// The longest extended lease that any known host holds or can obtain. 0 if there is none.
    pub(crate) fn longest_restart_lease_ms(&self) -> u64 {
        let held = self.nodes.values().filter_map(|node| Some(node.extension?.lease_ms));
        held.chain(self.nodes.keys().map(|&host| self.restart_lease_ms(host))).max().unwrap_or(0)
    }

    /// Whether a VM may run without a lease deadline. It then stays placed after a recovery, until its host reports its
    /// end or an operator confirms that the host is off.
    pub fn outlives_recovery(&self, vm: &Vm) -> bool {
        let host = vm.run.host().and_then(|host| self.nodes.get(&host));
        let is_disarmed = host.is_some_and(|host| host.fence == Fence::Disarmed);
        vm.run.host().is_some() && (vm.in_partition != InPartition::Stops || is_disarmed)
    }

    /// The lost host on which a VM is still placed, because no lease expiry has stopped it.
    pub fn may_run_on_lost_host(&self, vm: &Vm) -> Option<NodeId> {
        vm.run.host().filter(|host| self.nodes.get(host).is_some_and(|host| host.presence == Presence::Lost))
    }
}

impl InPartition {
    /// The `onPartition` setting that is sent to a VM's host: always `stop` or `keep`, so that a host never infers it
    /// from the spec.
    pub fn for_host(self, spec: &Definition) -> OnPartition {
        match self {
            Self::MayRun | Self::Replaced => OnPartition::Keep,
            Self::Either if spec.keeps_in_partition() => OnPartition::Keep,
            Self::Stops | Self::Either => OnPartition::Stop,
        }
    }
}
