//! Time and randomness. Injecting both makes a run reproducible.

use crate::time::{BootMillis, RawMillis, UnixMillis};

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
            let raw = self.raw();
            let after = self.boot();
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
