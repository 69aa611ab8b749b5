//! Whether this machine's clock may be trusted with a lease (rule R9).
//!
//! A clock may be slewed: chrony's default allows 8 %, far more than the leases allow for. The kernel's
//! raw monotonic clock is not slewed, so the two are compared. The raw clock stands still while the
//! machine is suspended and the boot clock does not: a machine that was suspended is not trusted either.

use super::timings::CLOCK_RATE_ERROR;
use crate::fencing::grant::LeaseDeadline;
use crate::ports::{BootMillis, RawMillis};

/// The shortest time over which two rates are compared, in milliseconds: long enough for the error of
/// reading two clocks, one after the other, to be small beside 1 %.
const LEAST_SPAN_MS: u64 = 2000;

/// What reading two clocks one after the other may add, in milliseconds.
const READING_MS: u64 = 5;

/// Whether a clock may be trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Trust {
    /// It is as steady as the leases need.
    #[default]
    Steady,
    /// It runs at another rate than the raw clock: no host renews its lease by it, and no leader gives a host up.
    Off,
}

/// Whether a host may ask for another lease, which runs on from then by its own clock. What has no end needs no clock.
/// `leased` says whether what a daemon before this one was granted last has an end: this one may have been granted nothing.
#[must_use]
pub fn may_renew(trust: Trust, term: LeaseDeadline, leased: bool) -> bool {
    let ends = match term {
        LeaseDeadline::Nothing => leased,
        LeaseDeadline::Endless => false,
        LeaseDeadline::Until(_) => true,
    };
    trust == Trust::Steady || !ends
}

/// Compares two clocks of a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClockWatch {
    since: Option<(BootMillis, RawMillis)>,
    trust: Trust,
}

impl ClockWatch {
    /// Goes on from what another watch has compared with last, since the same boot.
    #[must_use]
    pub fn after(reading: Option<(BootMillis, RawMillis)>) -> Self {
        Self { since: reading, trust: Trust::default() }
    }

    /// What it compares the next readings with.
    pub fn reading(&self) -> Option<(BootMillis, RawMillis)> {
        self.since
    }

    /// Takes both clocks in, read one right after the other, and says whether the first may be trusted.
    pub fn observe(&mut self, boot: BootMillis, raw: RawMillis) -> Trust {
        let Some((boot_then, raw_then)) = self.since else {
            self.since = Some((boot, raw));
            return self.trust;
        };
        let (by_boot, by_raw) = (boot.since(boot_then), raw.0.saturating_sub(raw_then.0));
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

    /// Both clocks every 500 ms of the raw one, the boot clock at this rate in parts of a thousand.
    fn watched(rates: &[u64]) -> Vec<Trust> {
        let (mut watch, mut boot, mut raw) = (ClockWatch::default(), 0, 0);
        let mut seen = Vec::new();
        for rate in rates {
            seen.push(watch.observe(BootMillis(boot / 1000), RawMillis(raw)));
            (boot, raw) = (boot + 500 * rate, raw + 500);
        }
        seen
    }

    #[test]
    fn a_clock_within_one_percent_is_trusted() {
        for rate in [991, 1000, 1009] {
            assert_eq!(watched(&[rate; 60]), [Trust::Steady; 60], "{rate}");
        }
    }

    #[test]
    fn a_clock_that_is_slewed_is_not_trusted_until_it_is_steady_again() {
        let mut rates = vec![1000; 8];
        rates.extend([1083; 8]);
        rates.extend([1000; 12]);
        let seen = watched(&rates);
        assert!(seen[9..17].contains(&Trust::Off) && seen[16] == Trust::Off, "{seen:?}");
        assert_eq!(seen.last(), Some(&Trust::Steady));
    }

    #[test]
    fn a_machine_that_was_suspended_is_not_trusted_at_first() {
        let mut watch = ClockWatch::default();
        watch.observe(BootMillis(0), RawMillis(0));
        assert_eq!(watch.observe(BootMillis(100_000), RawMillis(500)), Trust::Off);
        assert_eq!(watch.observe(BootMillis(100_500), RawMillis(1000)), Trust::Off);
        assert_eq!(watch.observe(BootMillis(102_500), RawMillis(3000)), Trust::Steady);
    }

    #[test]
    fn a_host_renews_no_lease_by_a_clock_that_is_off_whichever_daemon_was_granted_it() {
        let (nothing, endless, until) =
            (LeaseDeadline::Nothing, LeaseDeadline::Endless, LeaseDeadline::Until(BootMillis(1)));
        for (term, leased) in [(until, false), (until, true), (nothing, true)] {
            assert!(!may_renew(Trust::Off, term, leased), "{term:?} {leased}");
            assert!(may_renew(Trust::Steady, term, leased), "{term:?} {leased}");
        }
        for (term, leased) in [(endless, false), (endless, true), (nothing, false)] {
            assert!(may_renew(Trust::Off, term, leased), "{term:?} {leased}");
        }
    }

    #[test]
    fn daemons_that_are_started_again_and_again_trust_no_clock_that_is_slewed() {
        let (mut boot, mut raw, mut left) = (1000, 1000, None);
        for daemon in 0..20 {
            let mut watch = ClockWatch::after(left);
            let trust = watch.observe(BootMillis(boot), RawMillis(raw));
            assert_eq!(trust == Trust::Off, daemon > 0, "{daemon}");
            // Each hears of one grant at most, if it asks for one, and is gone.
            left = if trust == Trust::Steady { watch.reading() } else { left };
            (boot, raw) = (boot + 541, raw + 500);
        }
    }

    #[test]
    fn a_daemon_that_was_away_for_long_trusts_a_clock_that_was_put_right_meanwhile() {
        let (day, slewed) = (86_400_000, 300);
        let mut watch = ClockWatch::after(Some((BootMillis(5000), RawMillis(4000))));
        assert_eq!(watch.observe(BootMillis(5000 + day + slewed), RawMillis(4000 + day)), Trust::Steady);
    }
}
