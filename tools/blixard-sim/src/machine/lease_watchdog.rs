//! The holder of a machine's lease, as its agent speaks to it.

use std::time::Duration;

use blixard_core::ports::BoxFuture;
use blixard_core::ports::lease_watchdog::{LeaseWatchdog, WatchdogError};
use blixard_types::lease_watchdog::{LeaseName, Until};

use super::SimMachine;

/// Pause before a holder whose predecessor still kills is looked for again.
const AGAIN: Duration = Duration::from_millis(5);

/// Whichever holder this machine has: the next one begins once the one before has killed what it was to.
pub(crate) struct Watchdog(pub(crate) SimMachine);

impl LeaseWatchdog for Watchdog {
    fn hold(&self, until: Until) -> BoxFuture<'_, Result<LeaseName, WatchdogError>> {
        Box::pin(async move {
            tokio::time::sleep(self.0.0.rng.millis(0, 5)).await;
            while self.0.state().is_killing() {
                tokio::time::sleep(AGAIN).await;
            }
            let watchdog = self.0.state().watchdog.clone();
            watchdog.hold(until).await
        })
    }
}
