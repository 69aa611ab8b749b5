//! Inhibits system sleep while the host runs VMs under a lease (lease rule R9).
//!
//! The lease keeps counting during sleep, and the lease watchdog kills the VMs on resume. Until the watchdog is
//! scheduled, a guest could run although it has already started elsewhere. If sleep cannot be inhibited, the host logs
//! a warning and continues.

use std::time::Duration;

use blixard_core::fencing::grant::LeaseDeadline;
use blixard_core::host::unit::ENV_KEPT;
use blixard_core::ports::sleep_inhibitor::{InhibitError, InhibitGuard};
use blixard_core::ports::units::ObservedUnit;
use blixard_model::chain;
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;

use super::Agent;

/// Delay before retrying to take the lock that prevents the host from suspending.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// The state of the lock that prevents the host from suspending.
#[derive(Debug, Default)]
pub(super) struct SleepLock {
    guard: Option<InhibitGuard>,
    pub(super) request: JoinSet<Result<InhibitGuard, InhibitError>>,
    retry_at: Option<Instant>,
    warned: bool,
}

impl Agent {
    /// Takes or releases the lock that prevents the host from suspending, depending on the VMs that run.
    pub(super) fn update_sleep_lock(&mut self) {
        if !must_stay_awake(self.gate.term(), self.observation.is_acting(), self.units.values()) {
            self.sleep_lock.guard = None;
            return;
        }
        let backs_off = self.sleep_lock.retry_at.is_some_and(|at| Instant::now() < at);
        if self.sleep_lock.guard.is_none() && self.sleep_lock.request.is_empty() && !backs_off {
            let sleep_inhibitor = self.host.sleep_inhibitor.clone();
            self.sleep_lock.request.spawn(async move { sleep_inhibitor.keep().await });
        }
    }

    pub(super) fn on_sleep_lock(&mut self, result: Result<Result<InhibitGuard, InhibitError>, JoinError>) {
        match result {
            Ok(Ok(guard)) => {
                self.sleep_lock.guard = Some(guard);
                self.sleep_lock.retry_at = None;
                self.sleep_lock.warned = false;
            }
            Ok(Err(error)) => {
                self.sleep_lock.retry_at = Some(Instant::now() + RETRY_DELAY);
                if !std::mem::replace(&mut self.sleep_lock.warned, true) {
                    let error = chain(&error);
                    tracing::warn!(error, "cannot inhibit sleep; do not suspend this host while it runs VMs");
                }
            }
            Err(error) => tracing::error!(%error, "the sleep inhibitor task panicked"),
        }
    }
}

/// Whether a VM that lease expiry would kill is running or starting.
fn must_stay_awake<'a>(
    term: LeaseDeadline,
    is_acting: bool,
    mut units: impl Iterator<Item = &'a ObservedUnit>,
) -> bool {
    let leased = matches!(term, LeaseDeadline::Until(_));
    leased && (is_acting || units.any(|unit| !unit.environment.contains_key(ENV_KEPT)))
}

#[cfg(test)]
mod tests {
    use blixard_core::time::BootMillis;

    use super::*;
    use crate::fixture::active_unit;

    fn unit(variables: &[&str]) -> ObservedUnit {
        let variables = variables.iter().map(|&name| (name.to_owned(), "1".to_owned()));
        ObservedUnit { environment: variables.collect(), ..active_unit("web") }
    }

    #[test]
    fn sleep_is_inhibited_only_for_fenced_vms() {
        let (leased, kept, stops) = (LeaseDeadline::Until(BootMillis(1)), unit(&[ENV_KEPT]), unit(&[]));
        assert!(must_stay_awake(leased, false, [&kept, &stops].into_iter()));
        assert!(must_stay_awake(leased, true, [].into_iter()), "a VM is starting");
        assert!(
            !must_stay_awake(leased, false, [&kept].into_iter()),
            "this VM keeps running when the lease expires"
        );
        assert!(!must_stay_awake(leased, false, [].into_iter()));
    }

    #[test]
    fn host_without_lease_deadline_may_sleep() {
        for term in [LeaseDeadline::Endless, LeaseDeadline::Nothing] {
            assert!(!must_stay_awake(term, true, [&unit(&[])].into_iter()));
        }
    }
}
