//! The host's side of a lease: which deadline the lease watchdog gets, and when a VM may start.
//!
//! Tracks whether the lease watchdog has confirmed the current grant, and which runs ended with an earlier lease. Out
//! of scope: talking to the watchdog, and accepting grants ([`crate::fencing::grant::GrantGate`]).
//!
//! ```text
//! NotYet ─── the watchdog confirms the deadline ───────────▶ Held(lease)
//! NotYet ─── no watchdog, and the grant has no deadline ───▶ Leaseless
//! Held(a) ── the watchdog confirms lease b ────────────────▶ Held(b); runs under a have ended
//! any ────── the deadline passes, appears or disappears ───▶ NotYet
//! ```

use std::collections::BTreeMap;

use blixard_model::VmId;
use blixard_model::lease_watchdog::{ENV_LEASE, LeaseName, Until};

use crate::fencing::grant::LeaseDeadline;
use crate::host::reconcile::{Action, StopCause, Work};
use crate::host::unit::ENV_KEPT;
use crate::ports::units::ObservedUnit;
use crate::time::BootMillis;

/// Which lease, if any, the host holds for starting VMs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum LeaseStatus {
    /// The lease watchdog process has not confirmed the host's current lease yet.
    #[default]
    NotYet,
    /// There is no lease watchdog, and the leader has set no lease deadline.
    Leaseless,
    /// The lease watchdog enforces this lease.
    Held(LeaseName),
}

/// A host's view of its lease.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HostLease {
    lease_status: LeaseStatus,
    /// The most recently held lease.
    last: Option<LeaseName>,
    term: LeaseDeadline,
}

/// The deadline to send to the lease watchdog, or `None` before the leader has granted a lease.
pub fn order(term: LeaseDeadline) -> Option<Until> {
    match term {
        LeaseDeadline::Nothing => None,
        LeaseDeadline::Endless => Some(Until::Endless),
        LeaseDeadline::Until(deadline) => Some(Until::At(deadline.0)),
    }
}

impl HostLease {
    /// The status of the host's lease at `now`. After the lease deadline it is always `NotYet`.
    pub fn lease_status(&self, now: BootMillis) -> &LeaseStatus {
        if is_over(self.term, now) { &LeaseStatus::NotYet } else { &self.lease_status }
    }

    /// Records the lease deadline from an accepted heartbeat reply.
    pub fn granted(&mut self, term: LeaseDeadline, now: BootMillis) {
        let same_kind = matches!(
            (self.term, term),
            (LeaseDeadline::Endless, LeaseDeadline::Endless)
                | (LeaseDeadline::Until(_), LeaseDeadline::Until(_))
        );
        if !same_kind || is_over(self.term, now) {
            self.lease_status = LeaseStatus::NotYet;
        }
        self.term = term;
    }

    /// Records that the lease watchdog confirmed the deadline `order` under the lease name `lease`. Returns the
    /// previous lease name if it differs, which means that the previous lease has ended.
    pub fn held(&mut self, order: Until, lease: LeaseName) -> Option<LeaseName> {
        let same_kind = matches!(
            (self.term, order),
            (LeaseDeadline::Endless, Until::Endless) | (LeaseDeadline::Until(_), Until::At(_))
        );
        let before = self.last.replace(lease.clone()).filter(|before| *before != lease);
        if same_kind {
            self.lease_status = LeaseStatus::Held(lease);
        }
        before
    }

    /// Records that the lease watchdog failed to confirm the host's latest lease. VMs may then start only if that lease
    /// has no deadline to enforce.
    pub fn not_held(&mut self) {
        self.lease_status = match self.term {
            LeaseDeadline::Endless => LeaseStatus::Leaseless,
            LeaseDeadline::Nothing | LeaseDeadline::Until(_) => LeaseStatus::NotYet,
        };
    }

    /// Whether all fenced VMs on this host stop when the lease expires. `leaseless` is the work in progress on the VMs
    /// that were started without a lease, which may leave a unit that is not bound to the lease.
    pub fn fences(
        &self,
        units: &BTreeMap<VmId, ObservedUnit>,
        leaseless: impl IntoIterator<Item = Work>,
    ) -> bool {
        let (LeaseStatus::Held(lease), LeaseDeadline::Until(_)) = (&self.lease_status, self.term) else {
            return false;
        };
        let bound = |unit: &ObservedUnit| is_kept(unit) || lease_of(unit) == Some(&lease.0);
        units.values().all(bound) && !leaseless.into_iter().any(Work::is_on_units)
    }

    /// Whether a VM's systemd unit was started under an earlier lease of the host. Its run has then ended, whatever the
    /// unit's state.
    pub fn has_ended(&self, unit: &ObservedUnit) -> bool {
        let other = |held: &LeaseName| lease_of(unit).is_some_and(|lease| *lease != held.0);
        !is_kept(unit) && self.last.as_ref().is_some_and(other)
    }

    /// Whether the host's lease allows an action on a VM at `now`. A VM that appears to have exited may have been
    /// killed when the lease expired, which is only known once the next lease is held.
    pub fn allows(&self, action: &Action, now: BootMillis) -> bool {
        let not_yet = *self.lease_status(now) == LeaseStatus::NotYet;
        match action {
            Action::Activate { .. } | Action::Switch { .. } => !is_over(self.term, now),
            Action::Start { run, .. } | Action::Receive { run, .. } => {
                !is_over(self.term, now) && (!not_yet || run.spec.keeps_in_partition())
            }
            Action::Stop(StopCause::Ended(ended))
            | Action::Shutdown { cause: StopCause::Ended(ended), .. } => !not_yet || ended.was_requested(),
            // These actions need no lease, because none executes a VM's code. A fetch only writes to the Nix store.
            Action::Fetch { .. }
            | Action::Prefetch { .. }
            | Action::CancelFetch
            | Action::CancelStart
            | Action::Stop(_)
            | Action::Shutdown { .. }
            | Action::Discard { .. }
            | Action::DeleteVolume { .. }
            | Action::Report { .. } => true,
            Action::Probe(_) => !not_yet,
        }
    }
}

fn is_over(term: LeaseDeadline, now: BootMillis) -> bool {
    match term {
        LeaseDeadline::Nothing => true,
        LeaseDeadline::Endless => false,
        LeaseDeadline::Until(deadline) => deadline <= now,
    }
}

fn is_kept(unit: &ObservedUnit) -> bool {
    unit.environment.contains_key(ENV_KEPT)
}

fn lease_of(unit: &ObservedUnit) -> Option<&String> {
    unit.environment.get(ENV_LEASE)
}

#[cfg(test)]
mod tests;
