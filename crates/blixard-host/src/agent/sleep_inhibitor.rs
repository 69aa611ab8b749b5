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
use blixard_types::chain;
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;

use super::Agent;

/// Delay before retrying to take the lock that prevents the host from suspending.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// The state of the lock that prevents the host from suspending.
#[derive(Debug, Default)]
pub(super) struct Wake {
    held: Option<InhibitGuard>,
    pub(super) asking: JoinSet<Result<InhibitGuard, InhibitError>>,
    again_at: Option<Instant>,
    warned: bool,
}

impl Agent {
    /// Takes or releases the lock that prevents the host from suspending, depending on the VMs that run.
    pub(super) fn stay_awake(&mut self) {
        if !must_stay_awake(self.gate.term(), self.observation.acts(), self.units.values()) {
            self.wake.held = None;
            return;
        }
        let pauses = self.wake.again_at.is_some_and(|at| Instant::now() < at);
        if self.wake.held.is_none() && self.wake.asking.is_empty() && !pauses {
            let sleep_inhibitor = self.host.sleep_inhibitor.clone();
            self.wake.asking.spawn(async move { sleep_inhibitor.keep().await });
        }
    }

    pub(super) fn on_awake(&mut self, kept: Result<Result<InhibitGuard, InhibitError>, JoinError>) {
        match kept {
            Ok(Ok(awake)) => {
                (self.wake.held, self.wake.again_at, self.wake.warned) = (Some(awake), None, false);
            }
            Ok(Err(error)) => {
                self.wake.again_at = Some(Instant::now() + RETRY_DELAY);
                if !std::mem::replace(&mut self.wake.warned, true) {
                    tracing::warn!(
                        error = chain(&error),
                        "cannot inhibit sleep; do not suspend this host while it runs VMs"
                    );
                }
            }
            Err(error) => tracing::error!(%error, "the sleep inhibitor task panicked"),
        }
    }
}

/// Whether a VM that lease expiry would kill is running or starting.
fn must_stay_awake<'a>(
    term: LeaseDeadline,
    acts: bool,
    mut units: impl Iterator<Item = &'a ObservedUnit>,
) -> bool {
    let leased = matches!(term, LeaseDeadline::Until(_));
    leased && (acts || units.any(|unit| !unit.environment.contains_key(ENV_KEPT)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use blixard_core::ports::units::UnitState;
    use blixard_core::time::BootMillis;

    use super::*;

    fn unit(variables: &[&str]) -> ObservedUnit {
        let variables = variables.iter().map(|&name| (name.to_owned(), "1".to_owned()));
        ObservedUnit {
            vm: "web".parse().unwrap(),
            epoch: None,
            generation: None,
            state: UnitState::Active,
            last_exit: None,
            restarts: 0,
            main_pid: None,
            environment: variables.collect::<BTreeMap<_, _>>(),
        }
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
