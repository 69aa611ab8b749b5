//! Time and randomness. Injecting both makes a run reproducible.

use serde::{Deserialize, Serialize};

/// Wall-clock time in milliseconds since the Unix epoch. Used for display and backoff, never for a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct UnixMillis(pub u64);

impl UnixMillis {
    /// Milliseconds since `earlier`, saturating at 0.
    #[must_use]
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// One node's `CLOCK_BOOTTIME` in milliseconds. It never jumps, and it includes time spent suspended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct BootMillis(pub u64);

impl BootMillis {
    /// Milliseconds since `earlier`, saturating at 0.
    #[must_use]
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// One node's `CLOCK_MONOTONIC_RAW` in milliseconds. It is never slewed, and it stops during suspend. Only used to
/// check the boot clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct RawMillis(pub u64);

/// Maximum number of attempts to read the boot clock and the raw clock at the same instant.
const READINGS: u32 = 8;

/// A source of time.
pub trait Clock: Send + Sync + 'static {
    /// Reads the wall clock, which may jump.
    fn wall(&self) -> UnixMillis;
    /// Reads the monotonic clock that counts from boot and includes suspend.
    fn boot(&self) -> BootMillis;
    /// Reads the monotonic clock that NTP does not adjust.
    fn raw(&self) -> RawMillis;

    /// Reads the boot clock and the raw clock at the same instant. It retries if the thread was preempted in between,
    /// which would look like clock drift.
    fn boot_and_raw(&self) -> (BootMillis, RawMillis) {
        let mut boot = self.boot();
        for _ in 0..READINGS {
            let (raw, after) = (self.raw(), self.boot());
            if after.since(boot) <= 1 {
                return (boot, raw);
            }
            boot = after;
        }
        (boot, self.raw())
    }
}

/// A source of randomness.
pub trait Entropy: Send + Sync + 'static {
    /// 128 random bits, for an ID.
    fn id(&self) -> [u8; 16];
}
