//! The host agent: one task that owns all of a host's state.
//!
//! ```text
//!  server stream ── grants, responses, changes ──┐                    ┌── start, stop, probe, clean (as tasks)
//!  systemd ── unit changes ──────────────────────┼──▶ agent ── plan ──┤
//!  tasks ── outcomes ────────────────────────────┘   (core decides)   └── heartbeats, reports ──▶ server stream
//! ```
//! A VM is busy from the start of an action until its outcome arrives. If the action changes units, the VM stays busy
//! until a later observation completes. A plan is therefore never based on a view older than the last action.

mod actions;
mod health;
mod host_shutdown;
mod lease;
mod messages;
mod observe;
mod outcomes;
mod pauses;
mod restart_lease;
mod sleep_inhibitor;
mod slot;
mod sweep;
#[cfg(test)]
mod tests;
mod traces;

use std::collections::BTreeMap;
use std::iter;
use std::sync::Arc;
use std::time::Duration;

use blixard_api::v1::HostMessage;
use blixard_core::fencing::grant::GrantGate;
use blixard_core::model::VmReport;
use blixard_core::ports::units::ObservedUnit;
use blixard_model::{Epoch, VmId};
use futures_util::{FutureExt, StreamExt};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::execute::Outcome;
use crate::server_stream::{self, LinkEvent};
use crate::{Host, clocks, state_dir};
use lease::Lease;
use observe::Observation;
use sleep_inhibitor::SleepLock;
use slot::VmSlot;
use sweep::Sweep;

pub use restart_lease::{RestartLease, RestartLeaseRequests};

/// Maximum interval between two reconciliations of the host's VMs.
const PLAN_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Events buffered from the server stream, which waits when the buffer is full.
const EVENTS_QUEUED: usize = 64;

/// Why the host agent stopped.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// The existing GC roots cannot be listed, so the agent cannot manage them.
    #[error(transparent)]
    Roots(#[from] blixard_core::ports::nix::RootError),
    /// A late message from this node's previous daemon took over the node's session with the cluster. This daemon must
    /// restart to get a new session.
    #[error("another daemon of this node has taken over its session")]
    Replaced,
}

/// Runs the host agent until dropped. It extends the host's lease when the daemon announces that it is about to stop.
///
/// # Errors
/// Fails if the GC roots cannot be listed or another daemon takes over the session.
pub async fn run(host: Host, stops: RestartLeaseRequests) -> Result<(), AgentError> {
    let found = sweep::scan(&host).await?;
    let (sender, events) = mpsc::channel(EVENTS_QUEUED);
    let state_dirs = state_dir::all(host.files()).await;
    let reading = clocks::load(host.files()).await;
    let mut link = JoinSet::new();
    let lost = Arc::new(Notify::new());
    link.spawn(server_stream::run(host.clone(), sender, Arc::clone(&lost)));
    link.spawn(crate::operations::run(host.clone()));
    let mut agent = Agent::new(host, lost);
    for vm in &state_dirs {
        agent.slot(vm).files.state_dir = true;
    }
    agent.apply_sweep(found);
    agent.lease.resume_from(reading);
    agent.run(events, stops).await
}

struct Agent {
    host: Host,
    gate: GrantGate,
    /// The units of the last observation.
    units: BTreeMap<VmId, ObservedUnit>,
    slots: BTreeMap<VmId, VmSlot>,
    sweep: Sweep,
    sleep_lock: SleepLock,
    server: Option<mpsc::Sender<HostMessage>>,
    /// Notifies the task that holds the stream to the leader that it must reconnect.
    lost: Arc<Notify>,
    lease: Lease,
    /// Set while the daemon is about to stop and waits for an extended lease.
    stopping: Option<oneshot::Sender<()>>,
    /// When the next heartbeat is due.
    heartbeat_at: Instant,
    /// When the oldest unanswered heartbeat was sent.
    unanswered: Option<Instant>,
    reports: Reports,
    actions: JoinSet<(VmId, Outcome)>,
    /// The health checks. A task that was cancelled returns `None`.
    checks: JoinSet<Option<health::Monitored>>,
    pauses: pauses::Pauses,
    traces: traces::Traces,
    observation: Observation,
    observing: JoinSet<observe::Observed>,
    /// When to plan again, even without an event.
    plan_at: Option<Instant>,
    /// The requests to the guest agents, if the host was shutting down when the agent last planned its VMs' actions.
    host_shutdown: Option<JoinSet<()>>,
}

/// VM status reports that the leader has not answered yet.
#[derive(Default)]
struct Reports {
    sequence: u64,
    open: BTreeMap<u64, (VmId, Epoch, VmReport)>,
}

impl Agent {
    fn new(host: Host, lost: Arc<Notify>) -> Self {
        Self {
            host,
            gate: GrantGate::default(),
            units: BTreeMap::new(),
            slots: BTreeMap::new(),
            sweep: Sweep::default(),
            sleep_lock: SleepLock::default(),
            server: None,
            lost,
            lease: Lease::default(),
            stopping: None,
            heartbeat_at: Instant::now(),
            unanswered: None,
            reports: Reports::default(),
            actions: JoinSet::new(),
            checks: JoinSet::new(),
            pauses: pauses::Pauses::default(),
            traces: traces::Traces::default(),
            observation: Observation::due(),
            observing: JoinSet::new(),
            plan_at: None,
            host_shutdown: None,
        }
    }

    async fn run(
        mut self,
        mut events: mpsc::Receiver<LinkEvent>,
        mut stops: RestartLeaseRequests,
    ) -> Result<(), AgentError> {
        let mut changes = self.host.units.changes().fuse();
        // Whether the agent must reconcile its VMs again. A signal from systemd alone is no reason: it has no data until
        // the agent has queried the unit, and many VMs cause many signals.
        let mut due = true;
        loop {
            self.observe();
            if due {
                self.plan();
                self.update_sleep_lock();
                self.poll_pauses();
            }
            due = true;
            let plan_at = self.plan_at.unwrap_or_else(|| Instant::now() + PLAN_INTERVAL);
            // Branches that renew the host's lease come first. No branch is always ready, so none starves.
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(self.heartbeat_at) => self.send_heartbeat(),
                Some(fed) = self.lease.feeding.join_next() => self.on_fed(fed.ok()),
                event = events.recv() => match event {
                    Some(event) => self.on_links(event, &mut events)?,
                    None => return Ok(()),
                },
                Some(reply) = stops.0.recv() => self.on_stopping(reply),
                Some(outcome) = self.actions.join_next() => self.on_outcomes(outcome),
                Some(observed) = self.observing.join_next() => self.on_observed(observed.ok()),
                Some(checked) = self.checks.join_next() => due = self.on_checked(checked),
                Some(found) = self.pauses.polling.join_next() => due = self.on_polled(found.unwrap_or_default()),
                change = changes.select_next_some() => {
                    self.observation.note(change);
                    due = false;
                }
                Some(guard) = self.sleep_lock.request.join_next() => self.on_sleep_lock(guard),
                found = self.sweep.next(&self.host) => self.apply_sweep(found),
                () = tokio::time::sleep_until(plan_at).fuse() => {}
            }
        }
    }

    /// Handles all pending events from the server stream, so that one plan covers them.
    fn on_links(&mut self, first: LinkEvent, rest: &mut mpsc::Receiver<LinkEvent>) -> Result<(), AgentError> {
        for event in iter::once(first).chain(iter::from_fn(|| rest.try_recv().ok())) {
            if matches!(event, LinkEvent::Replaced) {
                return Err(AgentError::Replaced);
            }
            self.on_link(event);
        }
        Ok(())
    }

    /// The VM's slot, which is created if it is missing.
    fn slot(&mut self, vm: &VmId) -> &mut VmSlot {
        self.slots.entry(vm.clone()).or_default()
    }
}
