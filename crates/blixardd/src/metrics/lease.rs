//! Records the lease deadlines that the watchdog confirms.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use blixard_core::ports::Clock;
use blixard_core::ports::lease_watchdog::{LeaseWatchdog, WatchdogError};
use blixard_model::lease_watchdog::{LeaseName, Until};
use parking_lot::Mutex;

use super::{SampleSource, Samples};

/// Wraps a lease watchdog. A deadline is recorded only after the watchdog has it, so a scrape cannot delay it.
pub struct MeteredWatchdog {
    inner: Arc<dyn LeaseWatchdog>,
    clock: Arc<dyn Clock>,
    held: Mutex<Option<Held>>,
}

#[derive(Clone)]
struct Held {
    name: LeaseName,
    until: Until,
    earlier_leases: u64,
}

impl MeteredWatchdog {
    pub fn new(inner: Arc<dyn LeaseWatchdog>, clock: Arc<dyn Clock>) -> Self {
        Self { inner, clock, held: Mutex::default() }
    }
}

#[async_trait]
impl LeaseWatchdog for MeteredWatchdog {
    async fn hold(&self, until: Until) -> Result<LeaseName, WatchdogError> {
        let name = self.inner.hold(until).await?;
        let mut held = self.held.lock();
        *held = Some(match held.take() {
            Some(same) if same.name == name => Held { until: same.until.and_then(until), ..same },
            old => {
                let earlier_leases = old.map_or(0, |old| old.earlier_leases + 1);
                Held { name: name.clone(), until, earlier_leases }
            }
        });
        Ok(name)
    }

    fn voids_earlier(&self) -> bool {
        self.inner.voids_earlier()
    }
}

#[async_trait]
impl SampleSource for MeteredWatchdog {
    async fn collect(&self) -> Samples {
        let now = self.clock.boot().0;
        let held = self.held.lock().clone();
        let remaining = held.as_ref().and_then(|held| match held.until {
            Until::At(deadline) => Some(Duration::from_millis(deadline.saturating_sub(now))),
            Until::Endless => None,
        });
        let expired = held.map_or(0, |held| held.earlier_leases + u64::from(!held.until.holds_at(now)));
        let mut samples = Samples::default();
        samples.gauge("lease_remaining_seconds", "Time until the host's lease expires.").add(&[], remaining);
        samples.counter("lease_expirations", "Leases that expired.").add(&[], expired);
        samples
    }
}

#[cfg(test)]
mod tests {
    use blixard_fakes::lease_watchdog::FakeWatchdog;

    use super::*;
    use crate::metrics::testing::{Scraped, clock};

    #[tokio::test(start_paused = true)]
    async fn metrics_follow_a_lease_through_its_expiry() {
        let clock = clock();
        let watchdog = MeteredWatchdog::new(Arc::new(FakeWatchdog::new(clock.clone())), clock);
        let seen = async || {
            let scraped = Scraped::of(watchdog.collect().await);
            (scraped.get("lease_remaining_seconds"), scraped.get("lease_expirations_total").unwrap())
        };
        assert_eq!(seen().await, (None, 0.0));
        watchdog.hold(Until::At(5000)).await.unwrap();
        watchdog.hold(Until::At(4000)).await.unwrap();
        assert_eq!(seen().await, (Some(5.0), 0.0));
        tokio::time::advance(Duration::from_secs(6)).await;
        assert_eq!(seen().await, (Some(0.0), 1.0));
        watchdog.hold(Until::At(9000)).await.unwrap();
        assert_eq!(seen().await, (Some(3.0), 1.0));
        watchdog.hold(Until::Endless).await.unwrap();
        assert_eq!(seen().await, (None, 1.0));
    }
}
