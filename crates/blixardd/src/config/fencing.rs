//! `[fencing]`: how long a host that is cut off from the cluster may run its VMs, and when they are started elsewhere.

use std::time::Duration;

use blixard_core::fencing::state::timings::{LeaseTimings, Profile, RESTART_LEASE_MAX_MS, RESTART_LEASE_MS};
use blixard_raft::ElectionTiming;
use blixard_raft::grpc::Keepalive;
use serde::Deserialize;

use super::{InvalidKey, ensure};

/// The `[fencing]` table: a preset for the timings of the hosts' leases, and optional overrides. If the table is empty,
/// the cluster keeps its current timings.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Fencing {
    /// A preset of lease timings: fast, default or relaxed.
    pub(crate) profile: Option<Profile>,
    /// Interval between a host's heartbeats.
    pub(crate) heartbeat_ms: Option<u64>,
    /// The lease duration (L): how long a host may run its VMs after its last answered heartbeat.
    pub(crate) lease_ms: Option<u64>,
    /// The grace period (G): how long the kernel may take to kill the VMs when the lease expires.
    pub(crate) grace_ms: Option<u64>,
    /// The heartbeat timeout (W): how long after a host's last heartbeat its VMs are started elsewhere.
    #[serde(rename = "silence_ms")]
    pub(crate) heartbeat_timeout_ms: Option<u64>,
    /// How often the leader checks whether any host's heartbeats have timed out, in milliseconds.
    pub(crate) tick_ms: Option<u64>,
    /// How long this host's VMs keep running after its daemon was stopped on purpose. With 0, they run only until the
    /// normal lease expires.
    pub(crate) restart_lease_ms: Option<u64>,
}

impl Fencing {
    /// The configured lease timings, or `None` to keep the cluster's current ones.
    pub(crate) fn timings(&self) -> Option<LeaseTimings> {
        if *self == (Self { restart_lease_ms: self.restart_lease_ms, ..Self::default() }) {
            return None;
        }
        let usual = self.profile.unwrap_or_default().timings();
        Some(LeaseTimings {
            heartbeat_ms: self.heartbeat_ms.unwrap_or(usual.heartbeat_ms),
            lease_ms: self.lease_ms.unwrap_or(usual.lease_ms),
            grace_ms: self.grace_ms.unwrap_or(usual.grace_ms),
            heartbeat_timeout_ms: self.heartbeat_timeout_ms.unwrap_or(usual.heartbeat_timeout_ms),
            tick_ms: self.tick_ms.unwrap_or(usual.tick_ms),
            election_ms: usual.election_ms,
        })
    }

    /// The duration in milliseconds of the longer lease that this host requests to keep its VMs running when its daemon
    /// is stopped on purpose.
    pub(crate) fn restart_lease_ms(&self) -> u64 {
        self.restart_lease_ms.unwrap_or(RESTART_LEASE_MS)
    }

    /// The keepalive timeouts of connections to other nodes.
    pub(crate) fn keepalive(&self) -> Keepalive {
        let for_lease = |timings: LeaseTimings| Keepalive::for_lease(Duration::from_millis(timings.lease_ms));
        self.timings().map_or_default(for_lease)
    }

    /// The Raft election timeouts. The `relaxed` profile has longer ones, for servers that are far apart.
    pub(crate) fn elections(&self) -> ElectionTiming {
        match self.profile.unwrap_or_default() {
            Profile::Fast | Profile::Default => ElectionTiming::default(),
            Profile::Relaxed => ElectionTiming {
                heartbeat: Duration::from_millis(100),
                timeout_min: Duration::from_secs(1),
                timeout_max: Duration::from_secs(2),
            },
        }
    }

    pub(super) fn check(&self) -> Result<(), InvalidKey> {
        let is_short_enough = self.restart_lease_ms() <= RESTART_LEASE_MAX_MS;
        ensure(is_short_enough, "fencing.restart_lease_ms", "must be at most one hour")?;
        let Some(timings) = self.timings() else { return Ok(()) };
        timings.check().map_err(|error| InvalidKey { key: "fencing", reason: error.to_string() })
    }
}
