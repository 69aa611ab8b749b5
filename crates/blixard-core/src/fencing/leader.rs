//! The leader's side of leases: which heartbeats get a grant, and when a host is declared lost.
//!
//! The per-host bookkeeping lasts for one leadership. The next leader starts empty. Out of scope: running the quorum
//! round and proposing commands.
//!
//! ```text
//! heartbeat, r = now ─▶ quorum round started after r ─▶ grant(r): the heartbeat timeout runs from r
//!                                                           │ denied if the host is lost or being declared lost
//! tick ─▶ no heartbeat for more than W ─▶ NodeLost proposed ─▶ no grants until the outcome is known (lease rule R6)
//! ```
//! The leader's clock is only used for timeouts, in [`LeaderLeases::tick`]. A host times its own lease, from before it
//! sent the heartbeat. So a leader with an untrusted clock (lease rule R9) still grants leases, but declares no host
//! lost.

mod extensions;

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::{DaemonId, NodeId, Revision};

use self::extensions::Extensions;
use super::clock::Trust;
use crate::fencing::grant::Heartbeat;
use crate::model::command::FenceCommand;
use crate::model::{ClusterState, Fence, LeaderStamp, Node, Presence, Quarantine};
use crate::time::BootMillis;

/// The heartbeat timeouts of one leadership.
///
/// It is created once the node leads *and* has applied the first entry of its term (lease rule R5). Before that, the
/// state may lack decisions of an earlier leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderLeases {
    stamp: LeaderStamp,
    /// Heartbeat timeouts count from this instant at the earliest: the start of the leadership, or the last periodic
    /// check that ran late or had no quorum.
    from: BootMillis,
    ticked: BootMillis,
    /// When a majority of the servers last confirmed this server's leadership.
    quorum_at: BootMillis,
    extensions: Extensions,
    /// For each host, when the leader received the newest heartbeat that it may have answered with a lease.
    answered: BTreeMap<NodeId, BootMillis>,
    /// When the leader began to apply the heartbeat timeout to each host.
    watched: BTreeMap<NodeId, BootMillis>,
    /// The hosts that this leader has proposed to mark as lost (`NodeLost`). The command may be in the log even though
    /// no outcome has arrived.
    declaring_lost: BTreeSet<NodeId>,
    /// The revision of the pending change of the lease timings, and when this leader first saw that change.
    pending_change: Option<(Revision, BootMillis)>,
    /// When this leader began to wait for the leases from before a recovery or restore to expire.
    quarantined: Option<BootMillis>,
    trust: Trust,
}

/// Why the leader does not renew a host's lease in reply to a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum GrantDenied {
    /// The server lost the leadership after it received the heartbeat.
    #[error("this server's leadership of Raft term {term} has ended")]
    Deposed {
        /// The Raft term in which the heartbeat was received.
        term: u64,
    },
    /// The node is unknown, or this daemon has no open session on it.
    #[error("the session on node {node} belongs to another daemon")]
    StaleSession { node: NodeId },
    /// The host is marked as lost, and the command that readmits it (`NodeBack`) is not in the Raft log yet.
    #[error("node {node} is lost and has not rejoined yet")]
    Lost { node: NodeId },
    #[error("node {node} was declared lost")]
    DeclaredLost { node: NodeId },
    /// The cluster was recovered or restored. No lease is renewed until all earlier leases have expired.
    #[error("no lease is granted until the leases from before the recovery or restore have expired")]
    Quarantine,
    /// The leader has proposed to mark the node as lost, and the command is not applied yet.
    #[error("node {node} is being declared lost")]
    DeclaringLost { node: NodeId },
}

/// A lease command that the leader must propose to the Raft log.
pub type Duty = FenceCommand;

impl LeaderLeases {
    /// Starts tracking the hosts' heartbeat timeouts, once this new leader has applied the first log entry of its term.
    pub fn begin(stamp: LeaderStamp, now: BootMillis) -> Self {
        Self {
            stamp,
            from: now,
            ticked: now,
            quorum_at: now,
            extensions: Extensions::default(),
            answered: BTreeMap::new(),
            watched: BTreeMap::new(),
            declaring_lost: BTreeSet::new(),
            pending_change: None,
            quarantined: None,
            trust: Trust::Steady,
        }
    }

    /// The cluster incarnation and Raft term of this leader, which its commands carry.
    pub fn stamp(&self) -> LeaderStamp {
        self.stamp
    }

    /// Sets whether the leader's clock was trustworthy since the last tick. No heartbeat timeout advances while it is
    /// not.
    pub fn set_trust(&mut self, trust: Trust) {
        self.trust = trust;
    }

    /// Records that a majority of the servers has just confirmed the leadership. Heartbeat timeouts advance only while
    /// such confirmations succeed (lease rule R13).
    pub fn quorum_confirmed(&mut self, now: BootMillis) {
        self.quorum_at = self.quorum_at.max(now);
    }

    /// Whether the leader must ask a majority of the servers to confirm its leadership, because no heartbeat has caused
    /// such a check recently.
    pub fn needs_quorum_round(&self, state: &ClusterState, now: BootMillis) -> bool {
        let timings = &state.fencing.timings;
        now.since(self.quorum_at).saturating_add(timings.tick_ms) > timings.lease_ms / 4
    }

    /// How long heartbeats are collected before the next quorum round: 1 ms for every 40 nodes, and at most a 40th of
    /// the heartbeat interval. A round costs more CPU time than a grant, on every server.
    pub fn round_pause_ms(state: &ClusterState) -> u64 {
        (state.nodes.len() as u64).min(state.fencing.timings.heartbeat_ms) / 40
    }

    /// Decides whether to renew a host's lease in reply to a heartbeat that was received at `received`. `state` must
    /// include the read index of a quorum round that started after that. Returns the lease duration, or `None` for no
    /// deadline. Fails if the host may not get a grant now. The caller must then send none.
    pub fn grant(
        &mut self,
        state: &ClusterState,
        heartbeat: &Heartbeat,
        received: BootMillis,
        stamp: LeaderStamp,
    ) -> Result<Option<u64>, GrantDenied> {
        let node = heartbeat.node;
        if stamp != self.stamp {
            return Err(GrantDenied::Deposed { term: stamp.term });
        }
        let host = reporter(state, node, heartbeat.daemon).ok_or(GrantDenied::StaleSession { node })?;
        if state.fencing.quarantine == Quarantine::Waiting && state.fencing.since.is_some() {
            return Err(GrantDenied::Quarantine);
        }
        match host.presence {
            Presence::Present => {}
            Presence::DeclaredLost => return Err(GrantDenied::DeclaredLost { node }),
            Presence::Lost => return Err(GrantDenied::Lost { node }),
        }
        if self.declaring_lost.contains(&node) {
            return Err(GrantDenied::DeclaringLost { node });
        }
        let answered = self.answered.entry(node).or_default();
        *answered = received.max(*answered);
        let Some(lease_ms) = state.lease_ms() else { return Ok(None) };
        let extension =
            host.extension.filter(|extension| heartbeat.stopping && extension.daemon == heartbeat.daemon);
        let extended_ms = extension.and_then(|extension| self.extensions.grant(node, extension, received));
        Ok(Some(lease_ms.max(extended_ms.unwrap_or(0))))
    }

    /// The Raft command to propose because of a host's heartbeat, whether or not the host's lease is renewed.
    pub fn heard(&self, state: &ClusterState, heartbeat: &Heartbeat) -> Option<Duty> {
        let Heartbeat { node, daemon, .. } = *heartbeat;
        let host = reporter(state, node, daemon)?;
        if host.presence == Presence::Lost {
            return Some(FenceCommand::NodeBack { node, stamp: self.stamp });
        }
        let holds = heartbeat.holds.filter(|&(incarnation, _)| incarnation == state.incarnation());
        if let Some(pause) = &state.pause {
            let confirms =
                pause.unconfirmed.contains(&node) && holds.is_some_and(|(_, held)| held >= pause.since);
            return confirms.then_some(FenceCommand::ConfirmPause { node, since: pause.since });
        }
        let is_extended = host.extension.is_some_and(|extension| extension.daemon == daemon);
        if heartbeat.stopping && !is_extended && state.restart_lease_ms(node) > 0 {
            return Some(FenceCommand::ExtendLease { node, daemon });
        }
        if !is_extended
            && heartbeat.voids_earlier
            && let Some(extension) = host.extension
        {
            return Some(FenceCommand::EndExtension { node, since: extension.since, stamp: self.stamp });
        }
        let held = heartbeat.fenced_by?;
        let is_unarmed = host.fence == Fence::Open || (host.fence == Fence::Disarmed && holds.is_some());
        let armed = is_unarmed && state.fencing.since.is_some_and(|since| held >= since);
        armed.then_some(FenceCommand::FenceArmed { node, daemon, held })
    }

    /// Checks the hosts' heartbeat timeouts and returns the Raft commands to propose. A host for which `NodeLost` is
    /// returned gets no lease until [`Self::node_lost_resolved`] is called.
    pub fn tick(&mut self, state: &ClusterState, now: BootMillis) -> Vec<Duty> {
        let late = now.since(self.ticked) > state.fencing.timings.lease_ms / 2;
        let has_quorum = now.since(self.quorum_at) <= state.fencing.timings.lease_ms / 2;
        self.ticked = now;
        // If this leader stalled, heartbeats may have been queued for as long, so the timeouts restart. They also
        // restart while the clock is untrusted, and without a quorum, when the leader itself may be cut off.
        if late || !has_quorum || self.trust == Trust::Off {
            self.from = now;
        }
        let mut duties = self.expired_waits(state, now);
        let expired = self.extensions.expired(state, self.from, now);
        let stamp = self.stamp;
        duties.extend(expired.into_iter().map(|(node, since)| FenceCommand::EndExtension {
            node,
            since,
            stamp,
        }));
        for (&node, host) in &state.nodes {
            // No host's lease is renewed during the quarantine after a recovery or restore, so no host can time out.
            if !can_be_lost(host) || state.fencing.quarantine == Quarantine::Waiting {
                self.watched.remove(&node);
                continue;
            }
            let since = *self.watched.entry(node).or_insert(now);
            if self.ms_since_heartbeat(node, since, now) > state.fencing.heartbeat_timeout_ms()
                && host.extension.is_none()
                && self.declaring_lost.insert(node)
            {
                duties.push(FenceCommand::NodeLost { node, stamp: self.stamp });
            }
        }
        duties
    }

    /// Records that the leader's proposal to mark this node as lost (`NodeLost`) was applied or rejected.
    pub fn node_lost_resolved(&mut self, node: NodeId) {
        self.declaring_lost.remove(&node);
    }

    fn ms_since_heartbeat(&self, node: NodeId, watched: BootMillis, now: BootMillis) -> u64 {
        let answered = self.answered.get(&node).copied().unwrap_or_default();
        now.since(answered.max(watched).max(self.from))
    }

    /// Commits a change of the lease timings, or allows VM placement again after a recovery, once this leader has
    /// waited for all earlier leases to expire.
    fn expired_waits(&mut self, state: &ClusterState, now: BootMillis) -> Vec<Duty> {
        let fencing = &state.fencing;
        let from = self.from;
        let stamp = self.stamp;
        let waited = |since: BootMillis| now.since(since.max(from));
        // A second change of the lease timings may follow the first between two ticks. Each one gets its own wait.
        let seen = self.pending_change.filter(|(of, _)| *of == fencing.pending_change_since);
        self.pending_change =
            fencing.pending_change.map(|_| seen.unwrap_or((fencing.pending_change_since, now)));
        let settled =
            self.pending_change.filter(|(_, since)| waited(*since) > fencing.heartbeat_timeout_ms());
        let expired_waits = settled.map(|(since, _)| FenceCommand::CommitLeaseTimings { stamp, since });

        let waiting = fencing.quarantine == Quarantine::Waiting;
        self.quarantined = waiting.then(|| self.quarantined.unwrap_or(now));
        let over = self.quarantined.is_some_and(|since| waited(since) > fencing.quarantine_ms());
        let end = over.then_some(FenceCommand::EndQuarantine { stamp });
        expired_waits.into_iter().chain(end).collect()
    }
}

fn can_be_lost(host: &Node) -> bool {
    match host.presence {
        Presence::Present => host.fence == Fence::Armed && host.session.is_some(),
        Presence::DeclaredLost => true,
        Presence::Lost => false,
    }
}

/// Looks up the host that sent a heartbeat, provided that the sender is the host's current daemon.
fn reporter(state: &ClusterState, node: NodeId, daemon: DaemonId) -> Option<&Node> {
    let open = |host: &&Node| host.session.as_ref().is_some_and(|session| session.daemon == daemon);
    state.nodes.get(&node).filter(open)
}

#[cfg(test)]
mod tests;
