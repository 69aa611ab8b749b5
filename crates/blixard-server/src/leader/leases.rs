//! The leader's keeper of leases: one task that owns what one leadership knows of hosts' silence.
//!
//! The rules are [`LeaderLeases`]'. Owns: when quorum rounds begin, and that one round serves every heartbeat that
//! was received before it; what is proposed, and until when its outcome is waited for. Refuses to know: streams.
//!
//! ```text
//! heartbeats ──▶ waiting ── no round under way ──▶ round ── done, same term ──▶ each: granted or withheld
//!                                                    └ failed, or another term ──▶ none is
//! tick ──▶ duties ──▶ proposed here ── outcome known ──▶ grants again (R6)
//! ```
//! A leadership begins with the first round that succeeds in its term: by then the term's first entry is applied.

mod duties;

use std::sync::Arc;
use std::time::Duration;

use blixard_core::fencing::assignment::AssignmentSet;
use blixard_core::fencing::clock::{ClockWatch, Trust};
use blixard_core::fencing::grant::{Heartbeat, Pace};
use blixard_core::fencing::{GrantDenied, LeaderLeases, LeaseTimings};
use blixard_core::ports::BootMillis;
use blixard_core::ports::consensus::LinearizeError;
use blixard_core::state_machine::state::{ClusterState, LeaderStamp};
use blixard_types::{Incarnation, Revision};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::Server;
use duties::Duties;

/// Heartbeats that may wait for the keeper. Each stream has a few under way, and there are hundreds of hosts.
const ASKS_QUEUED: usize = 1024;

/// How long a leader whose clock is off waits before it hands the leadership over again. Where the clocks of all servers
/// are slewed, as after a power cut, it goes round no faster than this.
const HAND_OVER_EVERY: Duration = Duration::from_secs(10);

/// What a host is granted.
#[derive(Debug)]
pub(crate) struct Granting {
    pub(crate) term: u64,
    pub(crate) incarnation: Incarnation,
    pub(crate) revision: Revision,
    pub(crate) lease_ms: Option<u64>,
    pub(crate) pace: Pace,
    pub(crate) set: Arc<AssignmentSet>,
}

/// Why a heartbeat is not granted anything.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotGranted {
    /// A rule forbids it.
    #[error(transparent)]
    GrantDenied(#[from] GrantDenied),
    /// There was no quorum round.
    #[error(transparent)]
    NoRound(#[from] LinearizeError),
    /// The keeper has ended.
    #[error("this server has stopped")]
    Stopped,
}

type Answer = Result<Granting, NotGranted>;

struct Ask {
    heartbeat: Heartbeat,
    received: BootMillis,
    reply: oneshot::Sender<Answer>,
}

/// Where streams ask the keeper.
#[derive(Debug, Clone)]
pub struct LeaseManagerHandle(mpsc::Sender<Ask>);

/// The keeper's end of the desk.
#[derive(Debug)]
pub struct LeaseRequests(mpsc::Receiver<Ask>);

impl LeaseManagerHandle {
    /// A desk that nobody keeps yet.
    #[must_use]
    pub fn new() -> (Self, LeaseRequests) {
        let (sender, receiver) = mpsc::channel(ASKS_QUEUED);
        (Self(sender), LeaseRequests(receiver))
    }

    /// Asks for a grant that answers a heartbeat received at this instant.
    pub(crate) async fn ask(&self, heartbeat: Heartbeat, received: BootMillis) -> Answer {
        let (reply, answer) = oneshot::channel();
        let asked = self.0.send(Ask { heartbeat, received, reply }).await;
        asked.map_err(|_| NotGranted::Stopped)?;
        answer.await.unwrap_or(Err(NotGranted::Stopped))
    }
}

/// A round that is under way, and whom it serves.
struct Round {
    term: u64,
    asks: Vec<Ask>,
    outcome: Result<(), LinearizeError>,
}

struct LeaseManager {
    server: Server,
    /// As the configuration says; absent where it says nothing.
    timings: Option<LeaseTimings>,
    leases: Option<LeaderLeases>,
    waiting: Vec<Ask>,
    /// At most one: a round that is under way has begun before what waits.
    rounds: FuturesUnordered<BoxFuture<'static, Round>>,
    /// A round of a leadership that has not begun has failed since the last tick. It may fail at once, as while the
    /// leadership is handed over, and would be asked for again at once.
    rests: bool,
    duties: Duties,
    watch: ClockWatch,
    trust: Trust,
    /// When the leadership is handed over next; absent unless this server leads and its clock is off.
    hands_over_at: Option<Instant>,
}

/// Keeps leases for as long as this server runs. The configuration may say how long they last.
pub async fn run(server: Server, asks: LeaseRequests, timings: Option<LeaseTimings>) {
    let LeaseRequests(mut asks) = asks;
    let duties = Duties::new(&server);
    let (rounds, watch, trust) = (FuturesUnordered::new(), ClockWatch::default(), Trust::Steady);
    let (leases, waiting, rests, hands_over_at) = (None, Vec::new(), false, None);
    let mut manager =
        LeaseManager { server, timings, leases, waiting, rounds, rests, duties, watch, trust, hands_over_at };
    let mut tick_at = Instant::now();
    loop {
        tokio::select! {
            biased;
            () = tokio::time::sleep_until(tick_at) => {
                manager.tick();
                tick_at = Instant::now() + manager.tick_every();
            }
            ask = asks.recv() => match ask {
                Some(ask) => manager.hear(ask),
                None => return,
            },
            Some(round) = manager.rounds.next() => manager.answer(round),
            Some(lost) = manager.duties.next() => {
                if let (Some((node, stamp)), Some(leases)) = (lost, &mut manager.leases)
                    && stamp == leases.stamp()
                {
                    leases.declared_lost(node);
                }
            }
        }
        manager.begin_round();
    }
}

impl LeaseManager {
    /// The term that this server leads, if it does.
    fn leads(&self) -> Option<u64> {
        let raft_status = self.server.log.raft_status();
        raft_status.leads().then_some(raft_status.term)
    }

    fn tick_every(&self) -> Duration {
        Duration::from_millis(self.server.replica.read(|state| state.fencing.timings.tick_ms))
    }

    fn hear(&mut self, ask: Ask) {
        if let Some(leases) = &self.leases {
            let duty = self.server.replica.read(|state| leases.heard(state, &ask.heartbeat));
            if let Some(duty) = duty {
                self.duties.propose(duty);
            }
        }
        self.waiting.push(ask);
    }

    /// One round serves all that wait, and begins a leadership that has not begun.
    fn begin_round(&mut self) {
        let Some(term) = self.leads() else {
            self.leases = None;
            let leader = self.server.log.raft_status().leader;
            for ask in self.waiting.drain(..) {
                // A stream that is gone wants no answer.
                let _ = ask.reply.send(Err(LinearizeError::NotLeader { leader }.into()));
            }
            return;
        };
        let begun = self.leases.as_ref().is_some_and(|leases| leases.stamp().term == term);
        let nobody_asks = self.waiting.is_empty() && (begun || self.rests);
        if !self.rounds.is_empty() || nobody_asks {
            return;
        }
        let (asks, log) = (std::mem::take(&mut self.waiting), self.server.log.clone());
        self.rounds.push(Box::pin(async move {
            let outcome = log.linearize().await.map(drop);
            Round { term, asks, outcome }
        }));
    }

    fn answer(&mut self, round: Round) {
        let Round { term, asks, outcome } = round;
        // The same term before and after: the round was of this leadership.
        let led = outcome.and_then(|()| {
            let raft_status = self.server.log.raft_status();
            let same = raft_status.leads() && raft_status.term == term;
            if same { Ok(()) } else { Err(LinearizeError::NotLeader { leader: raft_status.leader }) }
        });
        if let Err(error) = led {
            self.rests = true;
            for ask in asks {
                let _ = ask.reply.send(Err(error.clone().into()));
            }
            return;
        }
        let incarnation = self.server.replica.read(ClusterState::incarnation);
        let stamp = LeaderStamp { incarnation, term };
        let now = self.server.clock.boot();
        let fresh = || LeaderLeases::begin(stamp, now);
        let leases = match &mut self.leases {
            Some(leases) if leases.stamp() == stamp => leases,
            leases => {
                tracing::info!(term, "this server grants leases");
                leases.insert(fresh())
            }
        };
        for Ask { heartbeat, received, reply } in asks {
            let answer = self.server.replica.read(|state| {
                let lease_ms = leases.grant(state, &heartbeat, received, stamp)?;
                let (revision, pace) = (state.applied.revision(), Pace::of(&state.fencing.timings));
                let set = self.server.replica.assignments(state, heartbeat.node);
                Ok(Granting { term, incarnation, revision, lease_ms, pace, set })
            });
            let _ = reply.send(answer);
        }
    }

    fn tick(&mut self) {
        let now = self.server.clock.boot();
        self.rests = false;
        self.look_at_clock();
        let Some(term) = self.leads() else { return };
        let Some(leases) = self.leases.as_mut().filter(|leases| leases.stamp().term == term) else {
            return;
        };
        leases.set_trust(self.trust);
        let duties = self.server.replica.read(|state| leases.tick(state, now));
        for duty in duties {
            self.duties.propose(duty);
        }
        self.duties.set_times(&self.server, self.timings);
    }

    /// A leader whose clock is off gives no host up, so that what ran on a dead one stays down: it lets another one lead.
    fn look_at_clock(&mut self) {
        let (boot, raw) = self.server.clock.boot_and_raw();
        let trust = self.watch.observe(boot, raw);
        let before = std::mem::replace(&mut self.trust, trust);
        if trust == Trust::Steady || self.leads().is_none() {
            self.hands_over_at = None;
            return;
        }
        let now = Instant::now();
        // Who comes to lead by such a clock may have it from one that has just handed over for the same reason.
        let first = if before == Trust::Steady { now } else { now + HAND_OVER_EVERY };
        if *self.hands_over_at.get_or_insert(first) <= now {
            self.hands_over_at = Some(now + HAND_OVER_EVERY);
            self.duties.step_down(&self.server);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
