//! Points in time, each on the clock that it was read from.

use serde::{Deserialize, Serialize};

/// Maximum difference between the clocks of two nodes, unless one of them is wrong.
pub const CLOCKS_DIFFER_MS: u64 = 10_000;

/// Wall-clock time in milliseconds since the Unix epoch. Used for display and backoff, never for a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct UnixMillis(pub u64);

impl UnixMillis {
    /// Milliseconds since `earlier`, saturating at 0.
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    #[must_use]
    pub const fn plus(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }

    /// Whether this time of a past event comes from a clock that was ahead. The event's age is then unknown.
    pub const fn is_future(self, now: Self) -> bool {
        self.since(now) > CLOCKS_DIFFER_MS
    }

    /// Whether a past event at this time is known to be younger than `ms`.
    pub const fn is_recent(self, now: Self, ms: u64) -> bool {
        now.since(self) < ms && !self.is_future(now)
    }
}

/// One node's `CLOCK_BOOTTIME` in milliseconds. It never jumps, and it includes time spent suspended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct BootMillis(pub u64);

impl BootMillis {
    /// Milliseconds since `earlier`, saturating at 0.
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// One node's `CLOCK_MONOTONIC_RAW` in milliseconds. It is never slewed, and it stops during suspend. Only used to
/// check the boot clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct RawMillis(pub u64);
