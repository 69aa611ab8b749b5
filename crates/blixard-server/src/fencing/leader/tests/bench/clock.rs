//! The clock of the bench.

use std::sync::atomic::{AtomicU64, Ordering};

use blixard_core::ports::Clock;
use blixard_core::time::{BootMillis, RawMillis, UnixMillis};
use tokio::time::Instant;

/// The boot clock follows tokio's clock, and can be slewed ahead of the raw clock.
pub(crate) struct TestClock {
    started: Instant,
    slewed: AtomicU64,
}

impl TestClock {
    pub(super) fn new() -> Self {
        Self { started: Instant::now(), slewed: AtomicU64::new(0) }
    }

    /// Moves the boot clock `ms` ahead of the raw clock.
    pub(crate) fn slew(&self, ms: u64) {
        self.slewed.fetch_add(ms, Ordering::Relaxed);
    }

    fn elapsed(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap()
    }
}

impl Clock for TestClock {
    fn wall(&self) -> UnixMillis {
        UnixMillis(1_000_000 + self.elapsed())
    }

    fn boot(&self) -> BootMillis {
        BootMillis(100_000 + self.elapsed() + self.slewed.load(Ordering::Relaxed))
    }

    fn raw(&self) -> RawMillis {
        RawMillis(5000 + self.elapsed())
    }
}
