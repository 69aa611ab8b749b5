//! Points in time, each on the clock that it was read from.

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
