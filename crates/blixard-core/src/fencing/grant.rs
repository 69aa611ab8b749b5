//! Heartbeats and grants: how a host learns which VMs it may run.
//!
//! A host sends heartbeat `n`. The leader replies with grant `n` after a quorum round that started after it received
//! the heartbeat. Assignments travel only inside grants. While the cluster has one host, grants have no deadline.
//! [`crate::fencing`] describes grants with a deadline, and [`GrantGate`] implements the host's side.

use std::collections::BTreeMap;

use blixard_model::{DaemonId, Epoch, GenerationNumber, Incarnation, NodeId, Revision, VmId};

use super::state::timings::LeaseTimings;
use crate::fencing::assignment::AssignmentSet;
use crate::time::BootMillis;

/// Maximum number of a host's heartbeats that may await a reply. A reply to an older heartbeat would be too late
/// anyway.
const HEARTBEATS_OPEN: usize = 256;

/// A host's periodic request to the leader, which renews its lease and returns the VMs that it must run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Heartbeat {
    pub node: NodeId,
    /// The kernel's boot ID, which changes when the machine reboots.
    pub boot: String,
    pub daemon: DaemonId,
    /// Sequence number of this daemon's heartbeats, starting at 1.
    pub n: u64,
    pub running: Vec<RunningVm>,
    /// The cluster incarnation and state revision of the newest VM assignments that the host holds.
    pub holds: Option<(Incarnation, Revision)>,
    /// The state revision of the heartbeat reply whose lease deadline the lease watchdog enforces for all lease-bound
    /// VMs on this host. `None` if there is no such reply.
    pub fenced_by: Option<Revision>,
    /// Whether the daemon is about to stop, and requests an extended lease.
    pub stopping: bool,
    /// Whether the lease watchdog has confirmed that only this daemon's deadlines count (lease rule R15).
    pub voids_earlier: bool,
}

/// A VM that runs on a host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunningVm {
    pub vm: VmId,
    /// The epoch that the VM was started for.
    pub epoch: Epoch,
    pub generation: GenerationNumber,
}

/// The leader's reply to one heartbeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    /// Sequence number of the heartbeat that this grant replies to.
    pub n: u64,
    /// The Raft term of the leader.
    pub term: u64,
    /// The cluster's incarnation: a number that each recovery or restore raises.
    pub incarnation: Incarnation,
    /// The revision of the cluster state that the leader computed this heartbeat reply from.
    pub revision: Revision,
    /// Lease duration, counted from when the heartbeat was *sent*. `None` while the cluster has one host,
    /// or failover is paused.
    pub lease_ms: Option<u64>,
    pub pace: HostTimings,
    pub content: GrantContent,
}

/// The lease timings that a host needs, apart from the lease duration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostTimings {
    /// Interval between two heartbeats.
    pub heartbeat_ms: u64,
    /// The grace period (G): the time that the kernel may take to kill all VMs after the lease expires.
    pub grace_ms: u64,
    /// The duration of the longer lease that a host's daemon can request before a planned stop. 0 if the cluster grants
    /// none.
    pub restart_lease_ms: u64,
}

impl Default for HostTimings {
    fn default() -> Self {
        Self::of(&LeaseTimings::default())
    }
}

impl HostTimings {
    pub const fn of(timings: &LeaseTimings) -> Self {
        Self { heartbeat_ms: timings.heartbeat_ms, grace_ms: timings.grace_ms, restart_lease_ms: 0 }
    }
}

/// The VM assignments in the leader's reply to a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GrantContent {
    /// The complete set of the host's VM assignments.
    Whole(AssignmentSet),
    /// The host's VM assignments have not changed since the revision that its heartbeat named.
    Unchanged,
}

/// Why a host rejects a grant, the leader's reply to its heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GrantRefusal {
    /// The leader's reply is for a heartbeat that this daemon did not send, or that was already answered.
    #[error("the lease grant is for heartbeat {n}, but the latest heartbeat is {outstanding}")]
    OtherHeartbeat {
        n: u64,
        /// Sequence number of the newest heartbeat that the host has sent.
        outstanding: u64,
    },
    #[error(
        "the lease grant (incarnation {incarnation}, revision {revision}) is older than the current assignments"
    )]
    Older { incarnation: Incarnation, revision: Revision },
    #[error("the leader's heartbeat reply arrived {by_ms} ms after its lease expired")]
    Late { by_ms: u64 },
    #[error("the leader's heartbeat reply reports no change, but the host has no VM assignments yet")]
    NothingHeld,
}

/// How long a host may run its VMs without renewing its lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LeaseDeadline {
    /// This daemon has not received a lease from the leader yet.
    #[default]
    Nothing,
    /// The lease never expires, because this is the cluster's only host.
    Endless,
    /// The lease expires at this instant, and the VMs that depend on it are killed.
    Until(BootMillis),
}

/// Decides which of the leader's heartbeat replies (grants) a host accepts, and tracks the resulting lease deadline
/// (lease rule R3).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GrantGate {
    sent: u64,
    /// Send times of the heartbeats that await the leader's reply, each read before the send started.
    sent_at: BTreeMap<u64, BootMillis>,
    answered: u64,
    newest: Option<(Incarnation, Revision)>,
    held: Option<AssignmentSet>,
    term: LeaseDeadline,
}

impl GrantGate {
    /// Registers a heartbeat that is about to be sent, and returns its sequence number. Read `now` before sending,
    /// because the lease runs from that time.
    pub fn next_heartbeat(&mut self, now: BootMillis) -> u64 {
        self.sent += 1;
        self.sent_at.insert(self.sent, now);
        if self.sent_at.len() > HEARTBEATS_OPEN {
            self.sent_at.pop_first();
        }
        self.sent
    }

    /// The cluster incarnation and state revision of the host's current VM assignments.
    pub fn holds(&self) -> Option<(Incarnation, Revision)> {
        self.held.as_ref().and(self.newest)
    }

    /// The host's current VM assignments, or `None` before the leader has sent any.
    pub fn assignments(&self) -> Option<&AssignmentSet> {
        self.held.as_ref()
    }

    /// When the host's lease for its current VM assignments expires.
    pub fn term(&self) -> LeaseDeadline {
        self.term
    }

    /// Whether the current lease allows starting a VM at `now`.
    pub fn may_start(&self, now: BootMillis) -> bool {
        match self.term {
            LeaseDeadline::Nothing => false,
            LeaseDeadline::Endless => true,
            LeaseDeadline::Until(deadline) => now < deadline,
        }
    }

    /// Accepts the leader's heartbeat reply (a grant) at `now`, and returns the new lease deadline. Fails without any
    /// change if the grant is not for an outstanding heartbeat of this daemon, is older than the current assignments,
    /// or has already expired.
    pub fn take(&mut self, grant: Grant, now: BootMillis) -> Result<LeaseDeadline, GrantRefusal> {
        let sent_at = match self.sent_at.get(&grant.n) {
            Some(&sent_at) if grant.n > self.answered => sent_at,
            _ => return Err(GrantRefusal::OtherHeartbeat { n: grant.n, outstanding: self.sent }),
        };
        let stamp = (grant.incarnation, grant.revision);
        if self.newest.is_some_and(|newest| stamp < newest) {
            return Err(GrantRefusal::Older { incarnation: grant.incarnation, revision: grant.revision });
        }
        let term = match grant.lease_ms {
            None => LeaseDeadline::Endless,
            Some(lease_ms) => {
                let until = BootMillis(sent_at.0.saturating_add(lease_ms));
                if until <= now {
                    return Err(GrantRefusal::Late { by_ms: now.since(until) });
                }
                match self.term {
                    LeaseDeadline::Until(before) => LeaseDeadline::Until(until.max(before)),
                    LeaseDeadline::Nothing | LeaseDeadline::Endless => LeaseDeadline::Until(until),
                }
            }
        };
        match grant.content {
            GrantContent::Whole(set) => self.held = Some(set),
            GrantContent::Unchanged if self.held.is_none() => return Err(GrantRefusal::NothingHeld),
            GrantContent::Unchanged => {}
        }
        self.answered = grant.n;
        self.sent_at.retain(|&n, _| n > grant.n);
        self.newest = Some(stamp);
        self.term = term;
        Ok(term)
    }
}

#[cfg(test)]
mod tests;
