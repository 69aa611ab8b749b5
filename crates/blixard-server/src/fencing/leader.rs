//! The lease manager: one task that grants leases and tracks heartbeats while this server leads.
//!
//! [`LeaderLeases`] implements the lease rules. This module starts quorum rounds, serves each heartbeat from a round
//! that began after its receipt, and proposes fencing commands until their outcome is known.
//!
//! ```text
//! heartbeats ──▶ waiting ── no round in flight ──▶ round ── done, same term ──▶ each is granted or denied
//!                                                    └ failed, or another term ──▶ none is granted
//! tick ──▶ duties ──▶ proposed locally ── outcome known ──▶ grants resume (lease rule R6)
//! ```
//! Lease tracking starts with the first successful round of a term. By then the term's first entry is applied.

mod duties;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use blixard_core::fencing::assignment::AssignmentSet;
use blixard_core::fencing::clock::{ClockWatch, Trust};
use blixard_core::fencing::grant::{Heartbeat, HostTimings};
use blixard_core::fencing::state::timings::LeaseTimings;
use blixard_core::fencing::{GrantDenied, LeaderLeases};
use blixard_core::model::{ClusterState, LeaderStamp};
use blixard_core::ports::consensus::LinearizeError;
use blixard_core::time::BootMillis;
use blixard_model::{Incarnation, NodeId, Revision};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::Server;
use duties::Duties;

/// Capacity of the heartbeat queue. Each host has a few heartbeats in flight, and there are hundreds of hosts.
const QUEUE_CAPACITY: usize = 1024;

/// Minimum interval between leadership transfers caused by a clock that is being slewed (sped up or slowed down by time
/// synchronisation). It limits how fast leadership moves between servers when all servers' clocks are slewed, as after
/// a power cut.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(10);

/// The contents of the leader's reply to a heartbeat, which renews a host's lease.
#[derive(Debug)]
pub(crate) struct Granting {
    pub(crate) term: u64,
    pub(crate) incarnation: Incarnation,
    pub(crate) revision: Revision,
    pub(crate) lease_ms: Option<u64>,
    pub(crate) pace: HostTimings,
    pub(crate) set: Arc<AssignmentSet>,
}

/// Why the leader did not renew a host's lease in reply to a heartbeat.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotGranted {
    /// One of the safety rules for leases forbids renewing the host's lease.
    #[error(transparent)]
    GrantDenied(#[from] GrantDenied),
    /// The leader could not confirm its leadership with a quorum of the servers.
    #[error(transparent)]
    NoRound(#[from] LinearizeError),
    #[error("this server has stopped")]
    Stopped,
}

type Answer = Result<Granting, NotGranted>;

struct GrantRequest {
    heartbeat: Heartbeat,
    received: BootMillis,
    reply: oneshot::Sender<Answer>,
}

/// Passes the hosts' heartbeats to the lease manager, the leader's task that renews their leases.
#[derive(Debug, Clone)]
pub struct LeaseManagerHandle {
    requests: mpsc::Sender<GrantRequest>,
    /// When each host's latest heartbeat arrived. Only for display: no lease rule depends on it.
    received: Arc<Mutex<BTreeMap<NodeId, BootMillis>>>,
}

/// The queue of heartbeats that the lease manager receives from a [`LeaseManagerHandle`].
#[derive(Debug)]
pub struct LeaseRequests(mpsc::Receiver<GrantRequest>);

impl LeaseManagerHandle {
    /// Creates a handle for sending heartbeats to the lease manager, and the receiver to pass to [`run`].
    pub fn new() -> (Self, LeaseRequests) {
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        (Self { requests: sender, received: Arc::default() }, LeaseRequests(receiver))
    }

    /// When this server last received a heartbeat from a host.
    pub(crate) fn last_heartbeat(&self, node: NodeId) -> Option<BootMillis> {
        self.received.lock().get(&node).copied()
    }

    /// Requests a lease renewal for a heartbeat that arrived at `received`.
    pub(crate) async fn ask(&self, heartbeat: Heartbeat, received: BootMillis) -> Answer {
        let (reply, answer) = oneshot::channel();
        self.received.lock().insert(heartbeat.node, received);
        let request = GrantRequest { heartbeat, received, reply };
        self.requests.send(request).await.map_err(|_| NotGranted::Stopped)?;
        answer.await.unwrap_or(Err(NotGranted::Stopped))
    }
}

/// One confirmation of the leadership by a quorum, and the heartbeats that wait for it.
struct Round {
    term: u64,
    requests: Vec<GrantRequest>,
    outcome: Result<(), LinearizeError>,
}

struct LeaseManager {
    server: Server,
    /// The durations of host leases and heartbeat timeouts from this server's configuration, if it sets any.
    timings: Option<LeaseTimings>,
    leases: Option<LeaderLeases>,
    waiting: Vec<GrantRequest>,
    /// The leadership confirmation by a quorum that is in progress, if any. It cannot serve the heartbeats in
    /// `waiting`, because it began before they arrived.
    rounds: FuturesUnordered<BoxFuture<'static, Round>>,
    /// Whether an attempt to confirm leadership with a quorum has ended since the last timer tick. If so, only a
    /// heartbeat starts another before the next tick. This avoids a busy loop when attempts fail immediately, as during
    /// a leadership transfer.
    round_done: bool,
    /// Until then, heartbeats stay in their queue, so that one round serves many.
    paused_until: Option<Instant>,
    duties: Duties,
    watch: ClockWatch,
    trust: Trust,
    /// When to transfer leadership next. Set only while this server is the leader and its clock is being slewed.
    transfer_at: Option<Instant>,
}

/// Runs the lease manager until the server stops. `timings` are the configured lease timings, if any.
pub async fn run(server: Server, LeaseRequests(mut requests): LeaseRequests, timings: Option<LeaseTimings>) {
    let mut manager = LeaseManager {
        duties: Duties::new(&server),
        server,
        timings,
        leases: None,
        waiting: Vec::new(),
        rounds: FuturesUnordered::new(),
        round_done: false,
        paused_until: None,
        watch: ClockWatch::default(),
        trust: Trust::Steady,
        transfer_at: None,
    };
    let mut tick_at = Instant::now();
    loop {
        tokio::select! {
            biased;
            () = tokio::time::sleep_until(tick_at) => {
                manager.tick();
                tick_at = Instant::now() + manager.tick_every();
            }
            () = tokio::time::sleep_until(manager.paused_until.unwrap_or(tick_at)), if manager.paused_until.is_some() => {
                manager.paused_until = None;
                manager.receive(std::iter::from_fn(|| requests.try_recv().ok()).take(QUEUE_CAPACITY));
            }
            request = requests.recv(), if manager.paused_until.is_none() => match request {
                Some(request) => manager.receive([request]),
                None => return,
            },
            Some(round) = manager.rounds.next() => manager.answer(round),
            Some(lost) = manager.duties.next() => {
                if let (Some((node, stamp)), Some(leases)) = (lost, &mut manager.leases)
                    && stamp == leases.stamp()
                {
                    leases.node_lost_resolved(node);
                }
            }
        }
        manager.begin_round();
    }
}

impl LeaseManager {
    /// The current Raft term, if this server is the leader.
    fn leads(&self) -> Option<u64> {
        let raft_status = self.server.log.raft_status();
        raft_status.leads().then_some(raft_status.term)
    }

    fn tick_every(&self) -> Duration {
        Duration::from_millis(self.server.state.read(|state| state.fencing.timings.tick_ms))
    }

    fn receive(&mut self, requests: impl IntoIterator<Item = GrantRequest>) {
        let requests: Vec<_> = requests.into_iter().collect();
        if let Some(leases) = &self.leases {
            let duties: Vec<_> = self.server.state.read(|state| {
                requests.iter().filter_map(|request| leases.heard(state, &request.heartbeat)).collect()
            });
            for duty in duties {
                self.duties.propose(duty);
            }
        }
        self.waiting.extend(requests);
    }

    /// Starts one confirmation of leadership by a quorum for all waiting heartbeats. If none are waiting, starts one
    /// only if this server is not known to have a quorum.
    fn begin_round(&mut self) {
        let Some(term) = self.leads() else {
            self.leases = None;
            let leader = self.server.log.raft_status().leader;
            for request in self.waiting.drain(..) {
                // Ignore a failed send: the host's heartbeat stream may have closed.
                let _ = request.reply.send(Err(LinearizeError::NotLeader { leader }.into()));
            }
            return;
        };
        let now = self.server.clock.boot();
        let leases = self.leases.as_ref().filter(|leases| leases.stamp().term == term);
        let is_due =
            leases.is_none_or(|leases| self.server.state.read(|state| leases.needs_quorum_round(state, now)));
        let idle = self.waiting.is_empty() && (!is_due || self.round_done);
        if !self.rounds.is_empty() || idle {
            return;
        }
        let pause_ms = self.server.state.read(LeaderLeases::round_pause_ms);
        if pause_ms > 0 && !self.waiting.is_empty() {
            self.paused_until = Some(Instant::now() + Duration::from_millis(pause_ms));
        }
        let requests = std::mem::take(&mut self.waiting);
        let log = self.server.log.clone();
        self.rounds.push(Box::pin(async move {
            let outcome = log.linearize().await.map(drop);
            Round { term, requests, outcome }
        }));
    }

    fn answer(&mut self, round: Round) {
        let Round { term, requests, outcome } = round;
        self.round_done = true;
        // The quorum's confirmation counts only if this server was the leader of the same Raft term before and after
        // it.
        let led = outcome.and_then(|()| {
            let raft_status = self.server.log.raft_status();
            let same = raft_status.leads() && raft_status.term == term;
            if same { Ok(()) } else { Err(LinearizeError::NotLeader { leader: raft_status.leader }) }
        });
        if let Err(error) = led {
            for request in requests {
                let _ = request.reply.send(Err(error.clone().into()));
            }
            return;
        }
        let incarnation = self.server.state.read(ClusterState::incarnation);
        let stamp = LeaderStamp { incarnation, term };
        let now = self.server.clock.boot();
        let leases = match &mut self.leases {
            Some(leases) if leases.stamp() == stamp => leases,
            leases => {
                tracing::info!(term, "this server is now granting leases");
                leases.insert(LeaderLeases::begin(stamp, now))
            }
        };
        leases.quorum_confirmed(now);
        // Read the state once for the whole round. On a busy leader, each read waits for a log entry to be applied.
        self.server.state.read(|state| {
            for GrantRequest { heartbeat, received, reply } in requests {
                let answer = leases.grant(state, &heartbeat, received, stamp).map(|lease_ms| {
                    let revision = state.applied.revision();
                    let restart_lease_ms = state.restart_lease_ms(heartbeat.node);
                    let pace = HostTimings { restart_lease_ms, ..HostTimings::of(&state.fencing.timings) };
                    let set = self.server.state.assignments(state, heartbeat.node);
                    Granting { term, incarnation, revision, lease_ms, pace, set }
                });
                let _ = reply.send(answer.map_err(NotGranted::from));
            }
        });
    }

    fn tick(&mut self) {
        let now = self.server.clock.boot();
        self.round_done = false;
        self.check_clock();
        let Some(term) = self.leads() else { return };
        let Some(leases) = self.leases.as_mut().filter(|leases| leases.stamp().term == term) else {
            return;
        };
        leases.set_trust(self.trust);
        let duties = self.server.state.read(|state| leases.tick(state, now));
        for duty in duties {
            self.duties.propose(duty);
        }
        self.duties.set_times(&self.server, self.timings);
    }

    /// Transfers leadership if this server's clock is being slewed. Such a leader declares no host lost, so the VMs of
    /// a dead host would stay down.
    fn check_clock(&mut self) {
        let (boot, raw) = self.server.clock.boot_and_raw();
        let trust = self.watch.observe(boot, raw);
        let before = std::mem::replace(&mut self.trust, trust);
        if trust == Trust::Steady || self.leads().is_none() {
            self.transfer_at = None;
            return;
        }
        let now = Instant::now();
        // If this server's clock was already being slewed when it was elected, the previous leader may have stepped
        // down for the same reason. Wait before transferring leadership again.
        let first = if before == Trust::Steady { now } else { now + TRANSFER_INTERVAL };
        if *self.transfer_at.get_or_insert(first) <= now {
            self.transfer_at = Some(now + TRANSFER_INTERVAL);
            self.duties.step_down(&self.server);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
