//! Checks whether this node's clock can be trusted for leases (lease rule R9).
//!
//! A clock can be slewed: chrony allows 8 % by default, far more than leases tolerate. The kernel's raw monotonic clock
//! is never slewed, so the two are compared. The raw clock stops during suspend and the boot clock does not, so a node
//! is not trusted right after a suspend either.

use super::state::timings::CLOCK_RATE_ERROR;
use crate::fencing::grant::LeaseDeadline;
use crate::time::{BootMillis, RawMillis};

/// The shortest interval over which the rates of the boot clock and the raw clock are compared. It keeps the error from
/// reading the two clocks in sequence well below 1 %.
const LEAST_SPAN_MS: u64 = 2000;

/// Tolerance for the delay between reading the boot clock and the raw clock.
const READING_MS: u64 = 5;

/// Whether a host's clock is accurate enough to time its lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Trust {
    /// The clock's drift is within the tolerance that leases allow.
    #[default]
    Steady,
    /// The boot clock's rate differs from that of the raw clock. A host does not renew its lease, and a leader declares
    /// no host lost.
    Off,
}

/// Whether a host may request another lease, which its own clock will time. A lease without a deadline needs no clock.
/// `leased` is whether the previous daemon's last lease had a deadline, and applies until this daemon receives a lease.
pub fn may_renew(trust: Trust, term: LeaseDeadline, leased: bool) -> bool {
    let ends = match term {
        LeaseDeadline::Nothing => leased,
        LeaseDeadline::Endless => false,
        LeaseDeadline::Until(_) => true,
    };
    trust == Trust::Steady || !ends
}

/// Detects clock drift by comparing the boot clock with the raw monotonic clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClockWatch {
    since: Option<(BootMillis, RawMillis)>,
    trust: Trust,
}

impl ClockWatch {
    /// Creates a clock drift detector that continues from the last reading of an earlier detector in the same boot.
    pub fn after(reading: Option<(BootMillis, RawMillis)>) -> Self {
        Self { since: reading, trust: Trust::default() }
    }

    /// The clock readings that the next drift check is compared with.
    pub fn reading(&self) -> Option<(BootMillis, RawMillis)> {
        self.since
    }

    /// Takes readings of both clocks, made in immediate succession, and returns whether the boot clock can be trusted.
    pub fn observe(&mut self, boot: BootMillis, raw: RawMillis) -> Trust {
        let Some((boot_then, raw_then)) = self.since else {
            self.since = Some((boot, raw));
            return self.trust;
        };
        let by_boot = boot.since(boot_then);
        let by_raw = raw.0.saturating_sub(raw_then.0);
        let apart = by_boot.abs_diff(by_raw);
        if apart > by_raw.max(by_boot) / CLOCK_RATE_ERROR + READING_MS {
            (self.trust, self.since) = (Trust::Off, Some((boot, raw)));
        } else if by_raw >= LEAST_SPAN_MS {
            (self.trust, self.since) = (Trust::Steady, Some((boot, raw)));
        }
        self.trust
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Samples both clocks every 500 raw ms. `rates` are those of the boot clock, in thousandths.
    fn watched(rates: &[u64]) -> Vec<Trust> {
        let mut watch = ClockWatch::default();
        let mut boot = 0;
        let mut raw = 0;
        let mut seen = Vec::new();
        for rate in rates {
            seen.push(watch.observe(BootMillis(boot / 1000), RawMillis(raw)));
            (boot, raw) = (boot + 500 * rate, raw + 500);
        }
        seen
    }

    #[test]
    fn clock_within_one_percent_is_trusted() {
        for rate in [991, 1000, 1009] {
            assert_eq!(watched(&[rate; 60]), [Trust::Steady; 60], "{rate}");
        }
    }

    #[test]
    fn slewed_clock_is_untrusted_until_steady() {
        let mut rates = vec![1000; 8];
        rates.extend([1083; 8]);
        rates.extend([1000; 12]);
        let seen = watched(&rates);
        assert!(seen[9..17].contains(&Trust::Off) && seen[16] == Trust::Off, "{seen:?}");
        assert_eq!(seen.last(), Some(&Trust::Steady));
    }

    #[test]
    fn clock_is_untrusted_right_after_suspend() {
        let mut watch = ClockWatch::default();
        watch.observe(BootMillis(0), RawMillis(0));
        assert_eq!(watch.observe(BootMillis(100_000), RawMillis(500)), Trust::Off);
        assert_eq!(watch.observe(BootMillis(100_500), RawMillis(1000)), Trust::Off);
        assert_eq!(watch.observe(BootMillis(102_500), RawMillis(3000)), Trust::Steady);
    }

    #[test]
    fn untrusted_clock_blocks_renewal_across_daemon_restarts() {
        let nothing = LeaseDeadline::Nothing;
        let endless = LeaseDeadline::Endless;
        let until = LeaseDeadline::Until(BootMillis(1));
        for (term, leased) in [(until, false), (until, true), (nothing, true)] {
            assert!(!may_renew(Trust::Off, term, leased), "{term:?} {leased}");
            assert!(may_renew(Trust::Steady, term, leased), "{term:?} {leased}");
        }
        for (term, leased) in [(endless, false), (endless, true), (nothing, false)] {
            assert!(may_renew(Trust::Off, term, leased), "{term:?} {leased}");
        }
    }

    #[test]
    fn restarting_daemons_still_detect_slewed_clock() {
        let mut boot = 1000;
        let mut raw = 1000;
        let mut left = None;
        for daemon in 0..20 {
            let mut watch = ClockWatch::after(left);
            let trust = watch.observe(BootMillis(boot), RawMillis(raw));
            assert_eq!(trust == Trust::Off, daemon > 0, "{daemon}");
            // Each daemon receives at most one grant and then exits.
            left = if trust == Trust::Steady { watch.reading() } else { left };
            (boot, raw) = (boot + 541, raw + 500);
        }
    }

    #[test]
    fn small_correction_during_long_downtime_is_trusted() {
        let day = 86_400_000;
        let slewed = 300;
        let mut watch = ClockWatch::after(Some((BootMillis(5000), RawMillis(4000))));
        assert_eq!(watch.observe(BootMillis(5000 + day + slewed), RawMillis(4000 + day)), Trust::Steady);
    }
}
