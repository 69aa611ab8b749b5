//! An in-memory lease watchdog with an injected clock. Passes the same [`contract`] as the adapter.
//!
//! An expired lease never returns under the same name. Nothing is killed on expiry.

pub mod contract;

use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::ports::Clock;
use blixard_core::ports::lease_watchdog::{LeaseWatchdog, WatchdogError};
use blixard_model::lease_watchdog::{LeaseName, Until};
use blixard_model::unit::LEASE_UNIT;
use parking_lot::{Mutex, MutexGuard};

/// Clones share state.
#[derive(Clone)]
pub struct FakeWatchdog {
    clock: Arc<dyn Clock>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    mood: Mood,
    begun: u64,
    held: Option<(LeaseName, Until)>,
}

/// How the fake responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Mood {
    /// Confirms deadlines.
    #[default]
    Hears,
    /// Never confirms, like a stopped process.
    StandsStill,
    /// The unit is not installed.
    NotInstalled,
}

impl FakeWatchdog {
    /// Starts without a lease.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, state: Arc::default() }
    }

    pub fn set_mood(&self, mood: Mood) {
        self.state().mood = mood;
    }

    /// Ends the current lease, as if the lease watchdog had died.
    pub fn kill(&self) {
        self.state().held = None;
    }

    /// Returns the current lease and its deadline.
    pub fn held(&self) -> Option<(LeaseName, Until)> {
        let now = self.clock.boot().0;
        self.state().held.clone().filter(|(_, until)| until.holds_at(now))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn take(&self, order: Until) -> Result<LeaseName, WatchdogError> {
        let (now, mut state) = (self.clock.boot().0, self.state());
        match state.mood {
            Mood::Hears => {}
            Mood::StandsStill => return Err(WatchdogError::Unheard { until: order }),
            Mood::NotInstalled => return Err(WatchdogError::NotInstalled { unit: LEASE_UNIT }),
        }
        // A deadline in the past is never confirmed.
        if !order.holds_at(now) {
            return Err(WatchdogError::Unheard { until: order });
        }
        let held = state.held.take().filter(|(_, until)| until.holds_at(now));
        let (name, until) = if let Some((name, until)) = held {
            (name, until.and_then(order))
        } else {
            state.begun += 1;
            (LeaseName(format!("{now}-{}", state.begun)), order)
        };
        state.held = Some((name.clone(), until));
        Ok(name)
    }
}

#[async_trait]
impl LeaseWatchdog for FakeWatchdog {
    async fn hold(&self, until: Until) -> Result<LeaseName, WatchdogError> {
        self.take(until)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use blixard_core::time::{BootMillis, RawMillis, UnixMillis};

    use super::*;

    /// The clock of a paused runtime.
    struct Paused(tokio::time::Instant);

    impl Clock for Paused {
        fn wall(&self) -> UnixMillis {
            UnixMillis(self.boot().0)
        }

        fn boot(&self) -> BootMillis {
            BootMillis(1000 + u64::try_from(self.0.elapsed().as_millis()).unwrap())
        }

        fn raw(&self) -> RawMillis {
            RawMillis(self.boot().0)
        }
    }

    fn paused() -> Arc<dyn Clock> {
        Arc::new(Paused(tokio::time::Instant::now()))
    }

    #[tokio::test(start_paused = true)]
    async fn fake_passes_contract() {
        let clock = paused();
        contract::keeps(&FakeWatchdog::new(Arc::clone(&clock)), &*clock).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn contract_detects_reused_lease_name() {
        // `Forgetful` gives an expired lease its old name again.
        let clock = paused();
        let forgetful = Forgetful { clock: Arc::clone(&clock), until: Mutex::new(None) };
        let error = contract::keeps(&forgetful, &*clock).await.unwrap_err();
        assert!(error.to_string().contains("lapsed"), "{error}");
    }

    struct Forgetful {
        clock: Arc<dyn Clock>,
        until: Mutex<Option<Until>>,
    }

    #[async_trait]
    impl LeaseWatchdog for Forgetful {
        async fn hold(&self, until: Until) -> Result<LeaseName, WatchdogError> {
            if !until.holds_at(self.clock.boot().0) {
                return Err(WatchdogError::Unheard { until });
            }
            *self.until.lock() = Some(until);
            Ok(LeaseName("always".to_owned()))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_or_missing_watchdog_holds_no_lease() {
        let watchdog = FakeWatchdog::new(paused());
        watchdog.set_mood(Mood::NotInstalled);
        let missing = watchdog.hold(Until::Endless).await;
        assert_matches!(missing, Err(WatchdogError::NotInstalled { .. }));
        watchdog.set_mood(Mood::StandsStill);
        let unheard = watchdog.hold(Until::Endless).await;
        assert_matches!(unheard, Err(WatchdogError::Unheard { .. }));
        assert_eq!(watchdog.held(), None);
        watchdog.set_mood(Mood::Hears);
        let before = watchdog.hold(Until::Endless).await.unwrap();
        watchdog.kill();
        assert_ne!(watchdog.hold(Until::Endless).await.unwrap(), before);
    }
}
