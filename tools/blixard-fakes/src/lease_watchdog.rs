//! An in-memory lease watchdog with an injected clock. Passes the same [`contract`] as the adapter.
//!
//! An expired lease never returns under the same name. Nothing is killed on expiry.

pub mod contract;

use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::ports::Clock;
use blixard_core::ports::lease_watchdog::{LeaseWatchdog, WatchdogError};
use blixard_model::lease_watchdog::{LeaseName, Until};
use parking_lot::Mutex;

/// Clones share state.
#[derive(Clone)]
pub struct FakeWatchdog {
    clock: Arc<dyn Clock>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    begun: u64,
    held: Option<(LeaseName, Until)>,
}

impl FakeWatchdog {
    /// Starts without a lease.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, state: Arc::default() }
    }

    /// Ends the current lease, as if the lease watchdog had died.
    pub fn kill(&self) {
        self.state.lock().held = None;
    }

    /// Returns the current lease and its deadline.
    pub fn held(&self) -> Option<(LeaseName, Until)> {
        let now = self.clock.boot().0;
        self.state.lock().held.clone().filter(|(_, until)| until.holds_at(now))
    }
}

#[async_trait]
impl LeaseWatchdog for FakeWatchdog {
    async fn hold(&self, order: Until) -> Result<LeaseName, WatchdogError> {
        let (now, mut state) = (self.clock.boot().0, self.state.lock());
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

#[cfg(test)]
mod tests {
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
    async fn killed_watchdog_begins_another_lease() {
        let watchdog = FakeWatchdog::new(paused());
        assert_eq!(watchdog.held(), None);
        let before = watchdog.hold(Until::Endless).await.unwrap();
        watchdog.kill();
        assert_ne!(watchdog.hold(Until::Endless).await.unwrap(), before);
    }
}
