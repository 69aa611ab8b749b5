//! The replicated exceptions to prompt failover: a pause, and the longer lease of a host whose daemon restarts.
//!
//! ```text
//! Armed ── PauseFailover ──▶ Disarmed ── ResumeFailover, then the host confirms a deadline (FenceArmed) ──▶ Armed
//! ```

use std::collections::BTreeSet;

use blixard_model::definition::OnPartition;
use blixard_model::{DaemonId, Definition, NodeId, Revision};
use serde::{Deserialize, Serialize};

use super::{ClusterState, Fence, InPartition, Presence, Vm};
use crate::model::timings::CLOCK_RATE_ERROR;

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
    #[must_use]
    pub fn lease_ms(&self) -> Option<u64> {
        self.fencing.since.filter(|_| self.pause.is_none()).map(|_| self.fencing.timings.lease_ms)
    }

    /// The lease that a host's daemon can obtain when it is stopped on purpose. 0 if it can obtain none.
    #[must_use]
    pub fn restart_lease_ms(&self, host: NodeId) -> u64 {
        let session = self.nodes.get(&host).and_then(|node| node.session.as_ref());
        session.map_or(0, |session| session.facts.restart_lease_ms)
    }

    /// How long a leader waits until an extended lease of this duration has expired and its VMs are dead.
    #[must_use]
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
    #[must_use]
    pub fn outlives_recovery(&self, vm: &Vm) -> bool {
        let host = vm.run.host().and_then(|host| self.nodes.get(&host));
        let is_disarmed = host.is_some_and(|host| host.fence == Fence::Disarmed);
        vm.run.host().is_some() && (vm.in_partition != InPartition::Stops || is_disarmed)
    }

    /// The lost host on which a VM is still placed, because no lease expiry has stopped it.
    #[must_use]
    pub fn may_run_on_lost_host(&self, vm: &Vm) -> Option<NodeId> {
        vm.run.host().filter(|host| self.nodes.get(host).is_some_and(|host| host.presence == Presence::Lost))
    }
}

impl InPartition {
    /// The `onPartition` setting that is sent to a VM's host: always `stop` or `keep`, so that a host never infers it
    /// from the spec.
    #[must_use]
    pub fn for_host(self, spec: &Definition) -> OnPartition {
        match self {
            Self::MayRun | Self::Replaced => OnPartition::Keep,
            Self::Either if spec.keeps_in_partition() => OnPartition::Keep,
            Self::Stops | Self::Either => OnPartition::Stop,
        }
    }
}
