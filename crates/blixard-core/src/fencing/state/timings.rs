//! Lease timings, and the inequalities between them that keep a VM from running on two hosts at once.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The maximum clock drift that leases tolerate, as one part in this many: 100 means 1 % (ρ = 0.01).
pub const CLOCK_RATE_ERROR: u64 = 100;

/// The round-trip time between two nodes that the lease timings tolerate.
pub const ROUND_TRIP_MS: u64 = 50;

/// The longest stall of a daemon that the lease timings tolerate.
pub const PAUSE_MS: u64 = 500;

/// The time that a host needs to renew its lease over a new stream to the leader.
const RECONNECT_MS: u64 = 2 * ROUND_TRIP_MS + PAUSE_MS;

/// The time that the leader's reply to a heartbeat, including its quorum round, may take on a busy node.
const ANSWER_MS: u64 = 300;

/// Minimum grace period (G) for killing VMs after a lease expires. In the test `fence_under_load`, the kernel and PID 1
/// took at most 123 ms after the lease watchdog died. A stopped watchdog is killed 50 ms after its deadline.
pub const LEAST_GRACE_MS: u64 = 200;

/// Maximum for any configured lease timing: one day.
const LONGEST_MS: u64 = 86_400_000;

/// The default lease of a host whose daemon is stopped on purpose, as in an upgrade.
pub const RESTART_LEASE_MS: u64 = 120_000;

/// The longest lease of a host whose daemon is stopped on purpose: one hour. The host cannot fail over meanwhile.
pub const RESTART_LEASE_MAX_MS: u64 = 3_600_000;

/// How often a host sends heartbeats, how long its lease lasts, and when it is declared lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct LeaseTimings {
    /// Interval between two heartbeats of a host.
    pub heartbeat_ms: u64,
    /// The lease duration (L), counted from when the heartbeat was sent.
    pub lease_ms: u64,
    /// The grace period (G): the time that the kernel may take to kill all VMs after the lease expires.
    pub grace_ms: u64,
    /// The heartbeat timeout (W): the time without a heartbeat after which a host is declared lost.
    #[serde(rename = "silenceMs")]
    pub heartbeat_timeout_ms: u64,
    /// How often the leader checks the hosts' heartbeat timeouts. Also the margin for rounding.
    pub tick_ms: u64,
    /// The time that the servers need to elect a new leader.
    pub election_ms: u64,
}

/// A named preset of lease timings, which determines how fast VMs fail over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Profile {
    /// A VM starts elsewhere about 4.4 s after its host fails.
    Fast,
    /// The VMs of a failed host move to another after about 9.5 s.
    #[default]
    Default,
    /// Failover takes under 45 s. For hosts that are far apart.
    Relaxed,
}

impl Profile {
    pub const fn timings(self) -> LeaseTimings {
        match self {
            Self::Fast => LeaseTimings {
                heartbeat_ms: 300,
                lease_ms: 2000,
                grace_ms: 500,
                heartbeat_timeout_ms: 2800,
                tick_ms: 100,
                election_ms: 400,
            },
            Self::Default => LeaseTimings {
                heartbeat_ms: 1000,
                lease_ms: 6000,
                grace_ms: 1000,
                heartbeat_timeout_ms: 7500,
                tick_ms: 250,
                election_ms: 400,
            },
            Self::Relaxed => LeaseTimings {
                heartbeat_ms: 5000,
                lease_ms: 30_000,
                grace_ms: 5000,
                heartbeat_timeout_ms: 37_000,
                tick_ms: 1000,
                election_ms: 4000,
            },
        }
    }
}

impl FromStr for Profile {
    type Err = UnknownProfile;

    fn from_str(text: &str) -> Result<Self, UnknownProfile> {
        match text {
            "fast" => Ok(Self::Fast),
            "default" => Ok(Self::Default),
            "relaxed" => Ok(Self::Relaxed),
            _ => Err(UnknownProfile(text.to_owned())),
        }
    }
}

/// A name that is not one of the lease profiles `fast`, `default` and `relaxed`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown lease profile {0:?}; expected fast, default or relaxed")]
pub struct UnknownProfile(String);

impl Default for LeaseTimings {
    fn default() -> Self {
        Profile::Default.timings()
    }
}

/// Why lease timings are invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TimingsError {
    /// A lease timing is too small, or longer than a day. `name` is part of an error text in the replicated state, so
    /// it must not change.
    #[error("{name} is {ms} ms, but must be between {least_ms} and {LONGEST_MS} ms")]
    OutOfRange { name: &'static str, ms: u64, least_ms: u64 },
    /// With these lease timings, a host could be declared lost while its VMs still run.
    #[error(
        "the heartbeat timeout of {heartbeat_timeout_ms} ms must be at least {least_ms} ms: a lease of \
         {lease_ms} ms and a grace period of {grace_ms} ms can last {lasts_ms} ms with 1 % clock drift, \
         and the leader checks every {tick_ms} ms"
    )]
    Unsafe {
        heartbeat_timeout_ms: u64,
        lease_ms: u64,
        grace_ms: u64,
        lasts_ms: u64,
        tick_ms: u64,
        least_ms: u64,
    },
    /// With these lease timings, the lease of a healthy host could expire. This message is also stored in the
    /// replicated state, so it must not change.
    #[error(
        "a lease of {lease_ms} ms is too short for a heartbeat every {heartbeat_ms} ms: two heartbeats, an election \
         of {election_ms} ms, two round trips of {ROUND_TRIP_MS} ms and a pause of {PAUSE_MS} ms take {least_ms} ms"
    )]
    TooShort { lease_ms: u64, heartbeat_ms: u64, election_ms: u64, least_ms: u64 },
}

impl TimingsError {
    /// The text that `apply` stores in `Rejection::LeaseTimings`. The text is part of the replicated state, whose hash
    /// the servers compare, so it must not change.
    pub(crate) fn stored_text(&self) -> String {
        match self {
            Self::OutOfRange { name, ms, least_ms } => {
                format!("{name} is {ms} ms, it must be between {least_ms} and {LONGEST_MS}")
            }
            Self::Unsafe { heartbeat_timeout_ms, lease_ms, grace_ms, lasts_ms, tick_ms, least_ms } => {
                format!(
                    "a host is given up after {heartbeat_timeout_ms} ms of silence, but a lease of {lease_ms} ms and a \
                 grace of {grace_ms} ms, on clocks that are off by 1 % each, may last {lasts_ms} ms, and the leader \
                 looks every {tick_ms} ms: it must be at least {least_ms} ms"
                )
            }
            Self::TooShort { .. } => self.to_string(),
        }
    }
}

impl LeaseTimings {
    /// The longest time that a host's VMs may run after the host sent a heartbeat: the lease (L) plus the grace period
    /// (G), with the worst clock drift (ρ). That is (L + G)(1 + ρ)/(1 − ρ), rounded up.
    pub const fn lasts_ms(&self) -> u64 {
        let most = self.lease_ms.saturating_add(self.grace_ms);
        most.saturating_mul(CLOCK_RATE_ERROR + 1).div_ceil(CLOCK_RATE_ERROR - 1)
    }

    /// The shortest heartbeat timeout after which a host's lease has certainly expired.
    pub const fn min_heartbeat_timeout_ms(&self) -> u64 {
        self.lasts_ms().saturating_add(self.tick_ms)
    }

    /// The shortest lease duration (L) with which the lease of a healthy host does not expire.
    pub const fn least_lease_ms(&self) -> u64 {
        let heartbeats = self.heartbeat_ms.saturating_mul(2);
        heartbeats.saturating_add(self.election_ms).saturating_add(RECONNECT_MS)
    }

    /// Checks safety (no VM runs twice) and liveness (no healthy host loses its lease).
    /// Returns the first rule that the timings break.
    pub fn check(&self) -> Result<(), TimingsError> {
        let Self { heartbeat_ms, lease_ms, grace_ms, heartbeat_timeout_ms, tick_ms, election_ms } = *self;
        in_range("the pause between heartbeats", heartbeat_ms, 1)?;
        in_range("the lease", lease_ms, 1)?;
        in_range("the grace", grace_ms, LEAST_GRACE_MS)?;
        in_range("the tick", tick_ms, 1)?;
        let lasts_ms = self.lasts_ms();
        let least_ms = self.min_heartbeat_timeout_ms();
        if heartbeat_timeout_ms < least_ms {
            return Err(TimingsError::Unsafe {
                heartbeat_timeout_ms,
                lease_ms,
                grace_ms,
                lasts_ms,
                tick_ms,
                least_ms,
            });
        }
        let least_ms = self.least_lease_ms();
        if lease_ms < least_ms {
            return Err(TimingsError::TooShort { lease_ms, heartbeat_ms, election_ms, least_ms });
        }
        Ok(())
    }
}

/// How long a host waits for the reply to a heartbeat before it drops its stream to the leader, in milliseconds. The
/// leader may be powered off, which produces no error. The timeout allows two more heartbeats, but leaves time to
/// reconnect within the lease, which runs from the previous heartbeat.
pub fn timeout_ms(heartbeat_ms: u64, lease_ms: Option<u64>) -> u64 {
    let left = lease_ms.unwrap_or(u64::MAX).saturating_sub(heartbeat_ms).saturating_sub(RECONNECT_MS);
    heartbeat_ms.saturating_mul(2).saturating_add(ANSWER_MS).min(left.max(heartbeat_ms))
}

fn in_range(name: &'static str, ms: u64, least_ms: u64) -> Result<(), TimingsError> {
    if ms < least_ms || ms > LONGEST_MS {
        return Err(TimingsError::OutOfRange { name, ms, least_ms });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_timeout_covers_election_and_leaves_reconnect_time() {
        for heartbeat_ms in [100, 300, 500, 5000] {
            let timings = LeaseTimings { heartbeat_ms, ..Profile::Fast.timings() };
            let lease_ms = timings.least_lease_ms();
            let wait_limit = timeout_ms(heartbeat_ms, Some(lease_ms));
            assert!(heartbeat_ms + wait_limit + RECONNECT_MS <= lease_ms, "{heartbeat_ms}: {wait_limit}");
            assert!(wait_limit >= timings.election_ms, "{heartbeat_ms}: {wait_limit}");
        }
        assert_eq!([Some(6000), None].map(|lease_ms| timeout_ms(1000, lease_ms)), [2300, 2300]);
    }

    #[test]
    fn every_profile_is_valid() {
        for profile in [Profile::Fast, Profile::Default, Profile::Relaxed] {
            assert_eq!(profile.timings().check(), Ok(()), "{profile:?}");
        }
        assert_eq!("relaxed".parse(), Ok(Profile::Relaxed));
        insta::assert_snapshot!("slow".parse::<Profile>().unwrap_err(), @r#"unknown lease profile "slow"; expected fast, default or relaxed"#);
    }

    #[test]
    fn stored_text_of_timing_errors_is_stable() {
        let mut timings = LeaseTimings { heartbeat_timeout_ms: 7000, ..LeaseTimings::default() };
        insta::assert_snapshot!(timings.check().unwrap_err().stored_text(), @"a host is given up after 7000 ms of silence, but a lease of 6000 ms and a grace of 1000 ms, on clocks that are off by 1 % each, may last 7142 ms, and the leader looks every 250 ms: it must be at least 7392 ms");
        timings = LeaseTimings { lease_ms: 2500, ..LeaseTimings::default() };
        insta::assert_snapshot!(timings.check().unwrap_err().stored_text(), @"a lease of 2500 ms is too short for a heartbeat every 1000 ms: two heartbeats, an election of 400 ms, two round trips of 50 ms and a pause of 500 ms take 3000 ms");
        timings = LeaseTimings { grace_ms: 0, ..LeaseTimings::default() };
        insta::assert_snapshot!(timings.check().unwrap_err().stored_text(), @"the grace is 0 ms, it must be between 200 and 86400000");
    }

    #[test]
    fn bounds_are_exact() {
        let timings = LeaseTimings::default();
        let exactly = LeaseTimings { heartbeat_timeout_ms: timings.min_heartbeat_timeout_ms(), ..timings };
        assert_eq!(exactly.check(), Ok(()));
        let too_short = LeaseTimings { heartbeat_timeout_ms: exactly.heartbeat_timeout_ms - 1, ..timings };
        assert!(too_short.check().is_err());
        assert_eq!(LeaseTimings { grace_ms: 200, ..timings }.check(), Ok(()));
        assert!(LeaseTimings { grace_ms: 199, ..timings }.check().is_err());
        let exactly = LeaseTimings { lease_ms: timings.least_lease_ms(), ..timings };
        assert_eq!(exactly.check(), Ok(()));
        assert!(LeaseTimings { lease_ms: exactly.lease_ms - 1, ..timings }.check().is_err());
    }
}
