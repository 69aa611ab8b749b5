//! The agent's side of fencing: passes every lease deadline from the leader to the lease watchdog, which kills VMs when
//! the lease expires, and treats VMs that ran under an expired lease as killed. The rules are in
//! [`blixard_core::fencing`].

use std::time::Duration;

use blixard_core::fencing::assignment::{Assignment, Intent};
use blixard_core::fencing::clock::{ClockWatch, Trust, may_renew};
use blixard_core::fencing::grant::{Grant, HostTimings};
use blixard_core::fencing::state::timings::timeout_ms;
use blixard_core::host::lease::{HostLease, LeaseStatus, order};
use blixard_core::host::reconcile::Work;
use blixard_core::host::unit::UnitLease;
use blixard_core::ports::lease_watchdog::WatchdogError;
use blixard_core::time::BootMillis;
use blixard_model::lease_watchdog::{LeaseName, Until};
use blixard_model::{Epoch, Revision, VmId, chain};
use tokio::task::JoinSet;

use super::Agent;
use super::slot::VmSlot;
use crate::clocks::{self, Reading};
use crate::{Host, epoch_tombstone};

/// The agent's lease state.
#[derive(Default)]
pub(super) struct Lease {
    pub(super) host: HostLease,
    pub(super) pace: HostTimings,
    /// The duration of the newest lease that the leader granted, if that lease expires.
    lasts_ms: Option<u64>,
    watch: ClockWatch,
    trust: Trust,
    /// Whether the previous daemon held a lease with a deadline.
    leased_before: bool,
    /// The task that is sending a new deadline to the lease watchdog.
    pub(super) feeding: JoinSet<Fed>,
    /// Whether a failure to update the lease watchdog has been logged.
    warned: bool,
    /// Whether the last lease that the lease watchdog confirmed had no deadline.
    was_endless: Option<bool>,
}

/// The result of sending a new deadline to the lease watchdog.
pub(super) struct Fed {
    until: Until,
    held: Result<LeaseName, FeedError>,
    /// Whether this was the first lease deadline since the host booted.
    first: bool,
}

/// Why the lease watchdog may not be enforcing the host's lease.
#[derive(Debug, thiserror::Error)]
enum FeedError {
    #[error(transparent)]
    Watchdog(#[from] WatchdogError),
    /// The marker file that blocks VM starts without a lease cannot be updated. Without the file, a pending VM start
    /// that has no lease could still run.
    #[error("cannot update the lease marker in {dir}")]
    Mark { dir: String, source: std::io::Error },
}

/// Sends a deadline to the lease watchdog. Before the first one, writes the marker that stops VMs from starting without
/// a lease.
async fn feed(host: Host, until: Until, reading: Option<Reading>) -> Fed {
    let failed = |source| FeedError::Mark { dir: host.layout.epochs_dir.clone(), source };
    let first = match until {
        Until::At(_) => epoch_tombstone::leased(host.files()).await,
        Until::Endless => Ok(false),
    };
    let first = match first {
        Ok(first) => first,
        Err(source) => return Fed { until, held: Err(failed(source)), first: false },
    };
    let mut held = host.watchdog.hold(until).await.map_err(FeedError::from);
    if held.is_err()
        && until == Until::Endless
        && let Err(source) = epoch_tombstone::not_leased(host.files()).await
    {
        held = Err(failed(source));
    }
    let reading = if until == Until::Endless { None } else { reading };
    if let Err(error) = clocks::save(host.files(), reading).await {
        // Failing to save the clock reading is not fatal: the next daemon uses an older one.
        tracing::debug!(error = chain(&error), "cannot save the clock reading for the next daemon");
    }
    Fed { until, held, first }
}

impl Lease {
    /// Restores the clock reading saved by the previous daemon.
    pub(super) fn resume_from(&mut self, reading: Option<Reading>) {
        (self.watch, self.leased_before) = (ClockWatch::after(reading), reading.is_some());
    }

    /// How long a heartbeat may remain unanswered.
    pub(super) fn wait_limit(&self) -> Duration {
        Duration::from_millis(timeout_ms(self.pace.heartbeat_ms, self.lasts_ms))
    }

    /// Whether the lease has a deadline, and the leader would grant a stopping daemon a later one.
    pub(super) fn can_be_extended(&self) -> bool {
        self.lasts_ms.is_some_and(|lasts_ms| lasts_ms < self.pace.restart_lease_ms)
    }

    pub(super) fn heartbeat_every(&self) -> Duration {
        Duration::from_millis(self.pace.heartbeat_ms)
    }
}

impl Agent {
    pub(super) fn on_grant(&mut self, grant: Grant) {
        let now = self.host.clock.boot();
        let pace = grant.pace;
        let lasts_ms = grant.lease_ms;
        match self.gate.take(grant, now) {
            Ok(term) => self.lease.host.granted(term, now),
            Err(refusal) => return tracing::warn!(%refusal, "rejected a grant"),
        }
        (self.lease.pace, self.lease.lasts_ms) = (pace, lasts_ms);
        // The next heartbeat was scheduled for the previous lease's duration, and may be too late for a shorter lease.
        self.heartbeat_at = self.heartbeat_at.min(tokio::time::Instant::now() + self.lease.heartbeat_every());
        self.feed();
        self.traces.on_grant(self.gate.assignments());
        if let Some(set) = self.gate.assignments() {
            self.host.operations.assign(&set.data);
            self.host.guests.set_names(&set.names);
        }
        for slot in self.slots.values_mut().filter(|slot| slot.awaits_grant) {
            slot.awaits_grant = false;
            slot.memory.work = Work::Idle;
        }
    }

    /// Sends the newest lease deadline to the lease watchdog, unless an update is in flight.
    fn feed(&mut self) {
        if self.lease.feeding.is_empty()
            && let Some(until) = order(self.gate.term())
        {
            self.lease.feeding.spawn(feed(self.host.clone(), until, self.lease.watch.reading()));
        }
    }

    pub(super) fn on_fed(&mut self, fed: Option<Fed>) {
        if fed.as_ref().is_some_and(|fed| fed.first) {
            // A VM may have started without a lease before the lease marker file was written, so only later queries of
            // systemd count.
            self.observation.invalidate();
        }
        match fed {
            Some(Fed { until, held: Ok(lease), .. }) => {
                let held = lease.to_string();
                self.lease.warned = false;
                if let Some(over) = self.lease.host.held(until, lease) {
                    tracing::warn!(%over, held, "the previous lease expired and its VMs were killed");
                    self.end_runs();
                }
                if order(self.gate.term()) != Some(until) {
                    return self.feed();
                }
                self.check_extension();
                // Pausing or resuming failover waits until this host confirms that its lease lost or regained its
                // deadline.
                let is_endless = until == Until::Endless;
                if self.lease.was_endless.replace(is_endless) == Some(!is_endless) {
                    self.send_heartbeat();
                }
            }
            Some(Fed { until, held: Err(error), .. }) => {
                self.lease.host.not_held();
                if !std::mem::replace(&mut self.lease.warned, true) {
                    tracing::warn!(%until, error = chain(&error), "the lease watchdog holds no lease");
                }
            }
            None => self.lease.host.not_held(),
        }
    }

    /// Marks the VMs that ran under the previous lease as killed by its expiry.
    fn end_runs(&mut self) {
        for (vm, VmSlot { memory, .. }) in &mut self.slots {
            let kept = self.units.get(vm).is_some_and(|unit| !self.lease.host.has_ended(unit));
            let granted = self.gate.assignments().and_then(|set| set.assignments.get(vm));
            if !kept
                && granted.is_some_and(may_stop)
                && let Some(started) = memory.running
            {
                memory.fenced = Some(started.epoch);
            }
        }
        self.observation.observe_all();
    }

    /// Marks units that ran under an expired lease as fenced, including those that an earlier daemon started.
    pub(super) fn end_units_of_earlier_leases(&mut self) {
        for (vm, unit) in self.units.iter().filter(|(_, unit)| self.lease.host.has_ended(unit)) {
            self.slots.entry(vm.clone()).or_default().memory.fenced = unit.epoch;
        }
    }

    /// The lease to start a VM under, or `None` to start it without one.
    pub(super) fn lease_for_start(&mut self, vm: &VmId, now: BootMillis) -> Option<UnitLease> {
        match self.lease.host.lease_status(now) {
            LeaseStatus::Held(name) => {
                Some(UnitLease { name: name.clone(), grace_ms: self.lease.pace.grace_ms })
            }
            LeaseStatus::Leaseless | LeaseStatus::NotYet => {
                self.slot(vm).is_leaseless = true;
                None
            }
        }
    }

    /// Marks a VM as killed by lease expiry if the host's lease expired while the VM was starting.
    pub(super) fn check_lease_after_start(&mut self, vm: &VmId, epoch: Epoch, lease: Option<&LeaseName>) {
        let now = self.host.clock.boot();
        let Some(lease) = lease else { return };
        if !matches!(self.lease.host.lease_status(now), LeaseStatus::Held(held) if held == lease) {
            self.slot(vm).memory.fenced = Some(epoch);
        }
    }

    /// The state revision of the heartbeat reply whose lease deadline applies to all fenced VMs on this host.
    pub(super) fn fenced_by(&self) -> Option<Revision> {
        let leaseless = self.slots.values().filter(|slot| slot.is_leaseless).map(|slot| slot.memory.work);
        let fences = self.observation.is_valid && self.lease.host.fences(&self.units, leaseless);
        if fences { self.gate.holds().map(|(_, revision)| revision) } else { None }
    }

    /// Whether the clock is reliable enough to renew the lease, which counts from the time a heartbeat is sent (lease
    /// rule R9).
    pub(super) fn clock_is_steady(&mut self) -> bool {
        let (boot, raw) = self.host.clock.boot_and_raw();
        let trust = self.lease.watch.observe(boot, raw);
        if trust != self.lease.trust {
            self.lease.trust = trust;
            match trust {
                Trust::Off => tracing::error!(
                    "the clock is slewed by more than 1% or the host was suspended; the lease is not \
                     renewed until the clock is steady. Limit the slew rate with PollIntervalMinSec=256 \
                     for systemd-timesyncd, or maxslewrate 5000 for chrony"
                ),
                Trust::Steady => tracing::info!("the clock is steady again"),
            }
        }
        may_renew(trust, self.gate.term(), self.lease.leased_before)
    }
}

fn may_stop(assignment: &Assignment) -> bool {
    match &assignment.intent {
        Intent::Run(run) | Intent::Receive(run) => !run.spec.keeps_in_partition(),
        // A running VM's unit records its own partition policy, so these intents matter only for VMs that exited.
        Intent::Stop | Intent::Kill | Intent::Unreadable(_) => true,
    }
}
