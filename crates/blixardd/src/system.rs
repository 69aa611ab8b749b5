//! The clocks, random numbers and free disk space of the operating system, behind the traits that the core logic uses.

use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use blixard_core::ports::{Clock, Entropy};
use blixard_core::time::{BootMillis, RawMillis, UnixMillis};
use blixard_server::Disk;
use rustix::rand::{GetRandomFlags, getrandom};
use rustix::time::{ClockId, clock_gettime};

#[derive(Debug, Clone, Copy)]
pub(crate) struct SystemClock;

impl Clock for SystemClock {
    #[expect(clippy::disallowed_methods, reason = "this is the clock adapter")]
    fn wall(&self) -> UnixMillis {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        UnixMillis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }

    fn boot(&self) -> BootMillis {
        BootMillis(read(ClockId::Boottime))
    }

    fn raw(&self) -> RawMillis {
        RawMillis(read(ClockId::MonotonicRaw))
    }
}

fn read(clock: ClockId) -> u64 {
    let now = clock_gettime(clock);
    let (seconds, nanos) = (u64::try_from(now.tv_sec), u64::try_from(now.tv_nsec));
    seconds.unwrap_or_default() * 1000 + nanos.unwrap_or_default() / 1_000_000
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct KernelEntropy;

impl Entropy for KernelEntropy {
    fn id(&self) -> [u8; 16] {
        let mut id = [0; 16];
        // A read of 16 bytes from the kernel's initialised entropy pool is never short (getrandom(2)). Before that the
        // call blocks and may be interrupted, so retry.
        while getrandom(&mut id, GetRandomFlags::empty()).is_err() {}
        id
    }
}

/// Measures the free space of the file system that holds a directory.
#[derive(Debug)]
pub(crate) struct DataDisk(pub(crate) PathBuf);

impl Disk for DataDisk {
    fn free_bytes(&self) -> u64 {
        rustix::fs::statvfs(&self.0).map_or(0, |stat| stat.f_bavail.saturating_mul(stat.f_frsize))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boot_clock_is_monotonic_and_ids_differ() {
        let first = SystemClock.boot();
        assert!(SystemClock.boot() >= first && SystemClock.wall() > UnixMillis(1_700_000_000_000));
        assert_ne!(KernelEntropy.id(), KernelEntropy.id());
    }
}
