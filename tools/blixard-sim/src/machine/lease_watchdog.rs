//! The host agent's connection to a simulated machine's lease watchdog.

use std::time::Duration;

use async_trait::async_trait;
use blixard_core::ports::lease_watchdog::{LeaseWatchdog, WatchdogError};
use blixard_model::lease_watchdog::{LeaseName, Until};

use super::SimMachine;
use crate::profile::BrokenRule;

/// Poll interval while the previous watchdog is still killing VMs.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The machine's current watchdog. A new one starts only after the previous one has finished its kill.
pub(crate) struct Watchdog(pub(crate) SimMachine);

#[async_trait]
impl LeaseWatchdog for Watchdog {
    async fn hold(&self, until: Until) -> Result<LeaseName, WatchdogError> {
        tokio::time::sleep(self.0.0.rng.millis(0, 5)).await;
        while self.0.state().is_killing() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let (watchdog, until) = {
            let mut state = self.0.state();
            // The first lease without a deadline is that of a single host.
            state.was_paused |= state.had_deadline && until == Until::Endless;
            state.had_deadline |= until != Until::Endless;
            let ignores = state.was_paused && state.broken == Some(BrokenRule::IgnoresResume);
            (state.watchdog.clone(), if ignores { Until::Endless } else { until })
        };
        watchdog.hold(until).await
    }
}
