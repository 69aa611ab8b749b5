//! Points in time, each on the clock that it was read from.

use std::time::Duration;

use humantime::DurationError;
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

/// Parses a duration such as `1h30m`. The input is limited first, because humantime 2.4 panics if the terms add up to
/// exactly 2^64 seconds.
pub fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    let mut numbers = text.split(char::is_alphabetic);
    let is_short = text.len() <= 64 && numbers.all(|number| number.matches(char::is_numeric).count() <= 10);
    if is_short { humantime::parse_duration(text) } else { Err(DurationError::NumberOverflow) }
}
