//! The host agent: one task that owns all of a host's state.
//!
//! ```text
//!  server stream ── grants, responses, changes ──┐                    ┌── start, stop, probe, clean (as tasks)
//!  systemd ── unit changes ──────────────────────┼──▶ agent ── plan ──┤
//!  tasks ── outcomes ────────────────────────────┘   (core decides)   └── heartbeats, reports ──▶ server stream
//! ```
//! A VM is busy from the start of an action until its outcome arrives. If the action changes units, the VM stays busy
//! until a later observation completes. A plan is therefore never based on a view older than the last action.

mod health;
mod host_shutdown;
mod lease;
mod messages;
mod observe;
mod pauses;
mod restart_lease;
mod sleep_inhibitor;
mod sweep;
#[cfg(test)]
mod tests;
mod traces;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use blixard_core::fencing::assignment::Intent;
use blixard_core::fencing::grant::GrantGate;
use blixard_core::host::reconcile::{self, Action, Preparation, Prepared, Started, StopCause, Work};
use blixard_core::model::{VmReport, cut_reason};
use blixard_core::ports::units::ObservedUnit;
use blixard_core::time::{BootMillis, UnixMillis};
use blixard_proto::v1::HostMessage;
use blixard_types::{Epoch, GenerationNumber, VmId};
use futures_util::{FutureExt, StreamExt};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tokio::time::Instant;

use crate::cancel_start::Wanted;
use crate::execute::shutdown::{ShutdownOrder, shutdown};
use crate::execute::{self, Done, Leftovers, Rooted, StartOrder};
use crate::memory::{Memories, prune};
use crate::probe::round::CheckSet;
use crate::server_stream::{self, LinkEvent};
use crate::{Host, clocks, fetch, state_dir};
use health::Monitors;
use lease::Lease;
use observe::Observation;
pub use restart_lease::{RestartLease, RestartLeaseRequests};
use sleep_inhibitor::Wake;
use sweep::Sweep;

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

/// Runs the host agent until dropped.
///
/// # Errors
/// Fails if the GC roots cannot be listed or another daemon takes over the session.
pub async fn run(host: Host) -> Result<(), AgentError> {
    run_with(host, RestartLease::new().1).await
}

/// Like [`run`], and extends the host's lease when the daemon announces that it is about to stop.
///
/// # Errors
/// See [`run`].
pub async fn run_with(host: Host, stops: RestartLeaseRequests) -> Result<(), AgentError> {
    let found = sweep::scan(&host).await?;
    let (sender, events) = mpsc::channel(EVENTS_QUEUED);
    let state_dirs = state_dir::all(host.files()).await;
    let reading = clocks::left(host.files()).await;
    let (mut link, lost) = (JoinSet::new(), Arc::new(Notify::new()));
    link.spawn(server_stream::run(host.clone(), sender, Arc::clone(&lost)));
    let mut agent = Agent::new(host, state_dirs, lost);
    agent.apply_sweep(found);
    agent.lease.resume_from(reading);
    agent.run(events, stops).await
}

struct Agent {
    host: Host,
    gate: GrantGate,
    units: BTreeMap<VmId, ObservedUnit>,
    memories: Memories,
    rooted: BTreeSet<(VmId, GenerationNumber)>,
    /// The VMs that have a state directory or network interfaces on this host.
    state_dirs: BTreeSet<VmId>,
    sweep: Sweep,
    wake: Wake,
    /// The wall-clock time at which the agent began to start each running VM.
    started_at: BTreeMap<VmId, UnixMillis>,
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
    /// VMs whose last status report the leader rejected. These VMs wait for the leader's next heartbeat reply.
    refused: BTreeSet<VmId>,
    work: JoinSet<Done>,
    /// The closure fetches in progress for each VM, so that they can be cancelled.
    fetches: BTreeMap<VmId, AbortHandle>,
    /// The closure prefetches in progress for each VM, so that they can be cancelled.
    preparations: BTreeMap<VmId, AbortHandle>,
    /// Signals to each VM start in progress whether it is still wanted.
    starts: BTreeMap<VmId, watch::Sender<Wanted>>,
    /// Signals a forced stop to each running graceful shutdown.
    shutdowns: BTreeMap<VmId, Arc<Notify>>,
    monitors: Monitors,
    pauses: pauses::Pauses,
    traces: traces::Traces,
    observation: Observation,
    observing: JoinSet<observe::Seen>,
    again_at: Option<Instant>,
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
    fn new(host: Host, state_dirs: BTreeSet<VmId>, lost: Arc<Notify>) -> Self {
        Self {
            host,
            gate: GrantGate::default(),
            units: BTreeMap::new(),
            memories: Memories::new(),
            rooted: BTreeSet::new(),
            state_dirs,
            sweep: Sweep::default(),
            wake: Wake::default(),
            started_at: BTreeMap::new(),
            server: None,
            lost,
            lease: Lease::default(),
            stopping: None,
            heartbeat_at: Instant::now(),
            unanswered: None,
            reports: Reports::default(),
            refused: BTreeSet::new(),
            work: JoinSet::new(),
            fetches: BTreeMap::new(),
            preparations: BTreeMap::new(),
            starts: BTreeMap::new(),
            shutdowns: BTreeMap::new(),
            monitors: Monitors::default(),
            pauses: pauses::Pauses::default(),
            traces: traces::Traces::default(),
            observation: Observation::due(),
            observing: JoinSet::new(),
            again_at: None,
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
                self.stay_awake();
                self.poll_pauses();
            }
            due = true;
            let again_at = self.again_at.unwrap_or_else(|| Instant::now() + PLAN_INTERVAL);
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
                Some(done) = self.work.join_next() => self.on_worked(done),
                Some(seen) = self.observing.join_next() => self.on_observed(seen.ok()),
                Some(checked) = self.monitors.tasks.join_next_with_id() => due = self.on_checked(checked),
                Some(found) = self.pauses.polling.join_next() => due = self.on_polled(found.unwrap_or_default()),
                change = changes.select_next_some() => {
                    self.observation.note(change);
                    due = false;
                }
                Some(kept) = self.wake.asking.join_next() => self.on_awake(kept),
                found = self.sweep.next(&self.host) => self.apply_sweep(found),
                () = tokio::time::sleep_until(again_at).fuse() => {}
            }
        }
    }

    /// Handles all pending events from the server stream, so that one plan covers them.
    fn on_links(
        &mut self,
        event: LinkEvent,
        events: &mut mpsc::Receiver<LinkEvent>,
    ) -> Result<(), AgentError> {
        let mut next = Some(event);
        while let Some(event) = next {
            if matches!(event, LinkEvent::Replaced) {
                return Err(AgentError::Replaced);
            }
            self.on_link(event);
            next = events.try_recv().ok();
        }
        Ok(())
    }

    /// Handles the results of all finished VM actions.
    fn on_worked(&mut self, done: Result<Done, JoinError>) {
        let mut next = Some(done);
        while let Some(done) = next {
            match done {
                Ok(done) => self.on_done(done),
                Err(error) if error.is_cancelled() => self.on_cancelled(error.id()),
                Err(error) => tracing::error!(%error, "a host agent action panicked"),
            }
            next = self.work.try_join_next();
        }
    }

    /// Computes the next actions with `blixard-core` and starts them.
    fn plan(&mut self) {
        self.again_at = None;
        if !self.observation.made || self.is_shutting_down() {
            return;
        }
        let Some(granted) = self.gate.assignments() else {
            return;
        };
        let now = self.host.clock.boot();
        for (vm, force) in &self.shutdowns {
            if granted.assignments.get(vm).is_some_and(|assignment| assignment.intent == Intent::Kill) {
                force.notify_one();
            }
        }
        let plan = reconcile::plan(granted, &self.units, &self.memories, now);
        self.again_at = plan.again_at.map(|at| Instant::now() + Duration::from_millis(at.since(now)));
        let stale = reconcile::stale_generations(&self.rooted, granted, &self.units, &self.memories);
        let orphaned = reconcile::orphaned(&self.state_dirs, granted, &self.units, &self.memories);
        prune(&mut self.memories, granted, &self.units);
        let mut cleaning: BTreeMap<VmId, Leftovers> = BTreeMap::new();
        for (vm, generation) in stale {
            cleaning.entry(vm).or_default().generations.insert(generation);
        }
        for vm in orphaned {
            cleaning.entry(vm).or_default().state_dir = true;
        }
        cleaning.retain(|vm, _| !plan.actions.contains_key(vm));
        for preparation in plan.obsolete.iter().filter_map(|vm| self.preparations.get(vm)) {
            preparation.abort();
        }
        for (vm, action) in plan.actions {
            if self.lease.host.allows(&action, now) {
                self.begin(vm, action, now);
            }
        }
        for (vm, leftovers) in cleaning {
            self.set_work(&vm, Work::Busy);
            self.work.spawn(execute::clean(self.host.clone(), vm, leftovers));
        }
    }

    fn begin(&mut self, vm: VmId, action: Action, now: BootMillis) {
        self.traces.on_action(&vm, &action, self.gate.assignments());
        let host = self.host.clone();
        if matches!(action, Action::Start { .. } | Action::Stop(_) | Action::Shutdown { .. }) {
            self.observation.act(vm.clone());
            self.end_checks(&vm);
        }
        match action {
            Action::Fetch { epoch, run } => {
                self.set_work(&vm, Work::Fetching { epoch, generation: run.generation });
                self.rooted.insert((vm.clone(), run.generation));
                let fetch = self.work.spawn(fetch::fetch(host, vm.clone(), epoch, *run));
                self.fetches.insert(vm, fetch);
            }
            Action::Prepare { epoch, wanted, fetch } => {
                let generation = wanted.generation;
                let preparation = Preparation { epoch, generation, outcome: None };
                self.memories.entry(vm.clone()).or_default().preparation = Some(preparation);
                self.rooted.insert((vm.clone(), generation));
                let task = self.work.spawn(fetch::prepare(host, vm.clone(), *wanted, fetch));
                self.preparations.insert(vm, task);
            }
            Action::CancelFetch => {
                // The fetch may already have finished. The VM stays busy until its outcome or cancellation arrives, or
                // two operations on it could overlap.
                if let Some(fetch) = self.fetches.get(&vm) {
                    fetch.abort();
                }
            }
            Action::Start { epoch, run } => {
                self.set_work(&vm, Work::Starting { epoch, generation: run.generation });
                self.rooted.insert((vm.clone(), run.generation));
                self.state_dirs.insert(vm.clone());
                self.started_at.insert(vm.clone(), host.clock.wall());
                let lease = self.start_under(&vm, now);
                let (wanted_sender, wanted) = watch::channel(Wanted::Yes);
                self.starts.insert(vm.clone(), wanted_sender);
                let order = StartOrder { epoch, run: *run, lease, wanted };
                self.work.spawn(execute::start(host, vm, order));
            }
            Action::CancelStart => {
                if let Some(start) = self.starts.get(&vm) {
                    start.send_replace(Wanted::NoMore);
                }
            }
            Action::Stop(cause) => {
                self.set_work(&vm, Work::Busy);
                let since = self.running_since(&vm, now);
                self.work.spawn(execute::stop(host, vm, cause, since));
            }
            Action::Shutdown { ask, cause } => {
                self.set_work(&vm, Work::Busy);
                let since = self.running_since(&vm, now);
                let force = Arc::clone(self.shutdowns.entry(vm.clone()).or_default());
                self.work.spawn(shutdown(host, vm, ShutdownOrder { ask: *ask, cause, since, force }));
            }
            Action::Probe(run) => self.start_checks(vm, CheckSet::of(&run.spec.health).at(run.network)),
            Action::Discard { epoch } => {
                self.set_work(&vm, Work::Busy);
                self.work.spawn(execute::discard(host, vm, epoch));
            }
            Action::DeleteVolume { volume, instance } => {
                self.set_work(&vm, Work::Busy);
                self.work.spawn(execute::delete_volume(host, vm, volume, instance));
            }
            Action::Report { epoch, report } => self.send_report(vm, epoch, report),
        }
    }

    /// The wall-clock time at which a VM was started, or was first seen if it was adopted.
    fn running_since(&self, vm: &VmId, now: BootMillis) -> UnixMillis {
        let started = self.memories.get(vm).and_then(|memory| memory.running);
        let ago = started.map_or(0, |started| now.since(started.at));
        let found = UnixMillis(self.host.clock.wall().0.saturating_sub(ago));
        self.started_at.get(vm).copied().unwrap_or(found)
    }

    fn set_work(&mut self, vm: &VmId, work: Work) {
        self.memories.entry(vm.clone()).or_default().work = work;
    }

    /// Handles the cancellation of a VM's closure fetch or prefetch.
    fn on_cancelled(&mut self, task: tokio::task::Id) {
        let preparation = self.preparations.iter().find(|(_, one)| one.id() == task);
        if let Some(vm) = preparation.map(|(vm, _)| vm.clone()) {
            self.preparations.remove(&vm);
            self.memories.entry(vm).or_default().preparation = None;
        }
        let fetch = self.fetches.iter().find(|(_, fetch)| fetch.id() == task);
        if let Some(vm) = fetch.map(|(vm, _)| vm.clone()) {
            self.fetches.remove(&vm);
            self.set_work(&vm, Work::Idle);
        }
    }

    fn on_done(&mut self, done: Done) {
        self.traces.on_done(&done, self.gate.assignments());
        let now = self.host.clock.boot();
        match done {
            Done::Started { vm, epoch, generation, under } => {
                self.end_start(&vm, epoch, under.as_ref());
                let running = Some(Started { epoch, generation, at: now });
                self.memories.entry(vm.clone()).or_default().running = running;
                self.finish(vm);
            }
            Done::Lacking { vm, epoch, generation } => {
                self.memories.entry(vm.clone()).or_default().lacking = Some((epoch, generation));
                self.finish(vm);
            }
            Done::Fetched { vm } => {
                self.fetches.remove(&vm);
                self.memories.entry(vm.clone()).or_default().lacking = None;
                self.finish(vm);
            }
            Done::NotFetched { vm, ended } => {
                self.fetches.remove(&vm);
                // Stop the VM anyway: an earlier daemon may have requested a start that systemd has not executed yet.
                self.begin(vm, Action::Stop(StopCause::Ended(ended)), now);
            }
            Done::Prepared { vm, outcome } => {
                self.preparations.remove(&vm);
                // The prefetch's record always exists, because the agent keeps a VM's state during a prefetch.
                let preparation = self.memories.get_mut(&vm).and_then(|memory| memory.preparation.as_mut());
                if let Some(preparation) = preparation {
                    preparation.outcome = Some(match outcome {
                        Ok(Rooted::Yes) => Prepared::Ready,
                        Ok(Rooted::NotThere) => Prepared::Lacking,
                        Err(reason) => Prepared::Failed { reason: cut_reason(&reason).to_owned(), at: now },
                    });
                }
            }
            Done::Ended { vm, mut ended } => {
                self.started_at.remove(&vm);
                // Truncate the VM's exit reason now, so that it equals the reason that the leader acknowledges.
                ended.reason.truncate(cut_reason(&ended.reason).len());
                let memory = self.memories.entry(vm.clone()).or_default();
                memory.running = None;
                memory.lacking = None;
                memory.ended = Some(ended);
                self.finish(vm);
            }
            Done::Stopped { vm } => {
                self.started_at.remove(&vm);
                self.memories.entry(vm.clone()).or_default().running = None;
                self.finish(vm);
            }
            Done::Unknown { vm } => self.finish(vm),
            Done::Discarded { vm, epoch } => {
                self.state_dirs.remove(&vm);
                let memory = self.memories.entry(vm).or_default();
                (memory.work, memory.discarded) = (Work::Idle, Some(epoch));
            }
            Done::VolumeDeleted { vm, volume, instance } => {
                // The VM's state directory may be empty now. The next plan removes it if the VM no longer exists.
                self.state_dirs.insert(vm.clone());
                let memory = self.memories.entry(vm).or_default();
                memory.work = Work::Idle;
                memory.deleted.insert((volume, instance));
            }
            Done::Cleaned { vm, generations, state_dir } => {
                if state_dir {
                    self.state_dirs.remove(&vm);
                }
                // Also forget GC roots that could not be removed, so that the VM is not blocked. The next periodic scan
                // finds them.
                for generation in generations {
                    self.rooted.remove(&(vm.clone(), generation));
                }
                self.set_work(&vm, Work::Idle);
            }
        }
    }

    /// Records that an action on a VM has finished. The VM can be planned again once its systemd unit has been queried.
    fn finish(&mut self, vm: VmId) {
        self.starts.remove(&vm);
        self.shutdowns.remove(&vm);
        self.observation.finish(vm);
    }
}
