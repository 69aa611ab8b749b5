//! The protocol between the daemon and the lease watchdog, and the watchdog's status file.
//!
//! The watchdog is a separate process, so that a hung daemon cannot block it. Each message is a datagram with an
//! absolute `CLOCK_BOOTTIME` deadline, so a delayed one does not extend the lease.

use std::fmt;
use std::num::ParseIntError;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use crate::Epoch;

/// The lease watchdog's socket.
pub const WATCHDOG_SOCKET: &str = "/run/blixard-lease/socket";
/// The file in which the lease watchdog publishes its lease and deadline.
pub const WATCHDOG_STATUS: &str = "/run/blixard-lease/status";
/// The file in which the lease watchdog publishes [`Order::daemon`]. A watchdog without it ignores numbered orders.
pub const WATCHDOG_DAEMON: &str = "/run/blixard-lease/daemon";
/// The cgroup of all VMs that depend on the host's lease. Its processes are killed when the lease expires.
pub const FENCED_CGROUP: &str = "/sys/fs/cgroup/blixard.slice";
/// Environment variable: the name of the host lease under which a VM's unit was started.
pub const ENV_LEASE: &str = "BLIXARD_LEASE";
/// Environment variable: a file that exists once the guest has switched. Its first line replaces the unit's program.
pub const ENV_SWITCH_RECORD: &str = "BLIXARD_SWITCH_RECORD";
/// Environment variable of a unit that was started for a reserved epoch: the path of the file to which the host writes
/// that epoch once it is assigned. Until then, the runner may only receive the guest's memory.
pub const ENV_RESERVED: &str = "BLIXARD_RESERVED";

/// The directory of epoch tombstones, which prevent late VM starts. It has one file per VM, named like the VM's systemd
/// unit, with the newest epoch (placement number) that has ended on this host. It is empty after a boot, when nothing
/// runs.
pub const EPOCHS_DIR: &str = "/run/blixard-epochs";
/// A marker file in [`EPOCHS_DIR`], created when the host first holds a lease. It blocks pending VM starts that were
/// planned without a lease, when this was the only host.
pub const EPOCHS_LEASED: &str = "leased";

/// The exit status of a VM's unit whose guest was asked to shut down. systemd does not restart the unit after it.
pub const EXIT_STOPPED: u8 = 249;

/// The file beside a VM's epoch mark. It has the ID of the VM's last main process that was asked to shut down.
pub fn stop_mark(epoch_mark: &Path) -> PathBuf {
    epoch_mark.with_extension("stop")
}

/// Parses an epoch tombstone: the file with the number of a VM's last ended placement, written with [`Epoch`]'s
/// `Display`.
///
/// # Errors
/// Fails if the text is not a number. A corrupt tombstone must not count as a missing one.
pub fn epoch_over(mark: &str) -> Result<Epoch, ParseIntError> {
    mark.trim_end().parse().map(Epoch)
}

/// The condition under which a VM's program may execute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StartUnder {
    /// The VM may start only while the host holds the lease with this name.
    Lease(LeaseName),
    /// The VM keeps running in a network partition, and needs no lease.
    Kept,
    /// The VM may start only while this is the cluster's only host and has never held a lease.
    Alone,
}

impl fmt::Display for StartUnder {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lease(lease) => write!(out, "lease={lease}"),
            Self::Kept => out.write_str("kept"),
            Self::Alone => out.write_str("alone"),
        }
    }
}

/// A string that is not a valid start condition ([`StartUnder`]).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid VM start condition: expected `lease=NAME`, `kept` or `alone`")]
pub struct NoStartUnder;

impl FromStr for StartUnder {
    type Err = NoStartUnder;

    fn from_str(text: &str) -> Result<Self, NoStartUnder> {
        match text {
            "kept" => Ok(Self::Kept),
            "alone" => Ok(Self::Alone),
            _ => {
                let lease = text.strip_prefix("lease=").ok_or(NoStartUnder)?;
                Ok(Self::Lease(LeaseName(lease.to_owned())))
            }
        }
    }
}

/// The name of a lease. Each start of the lease watchdog uses a new one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaseName(pub String);

impl fmt::Display for LeaseName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

/// The deadline of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Until {
    /// The lease expires at this instant of `CLOCK_BOOTTIME`, in milliseconds.
    At(u64),
    /// The lease never expires, because the host is the cluster's only host again.
    Endless,
}

impl Until {
    /// The lease deadline after the watchdog receives the new deadline `order`. Messages can be delayed, so an earlier
    /// instant never replaces a later one. A lease that had no deadline takes the new one.
    #[must_use]
    pub const fn and_then(self, order: Self) -> Self {
        match (self, order) {
            (Self::At(before), Self::At(after)) if before > after => self,
            _ => order,
        }
    }

    /// Whether the lease is valid at `now`.
    pub const fn holds_at(self, now: u64) -> bool {
        match self {
            Self::At(deadline) => now < deadline,
            Self::Endless => true,
        }
    }
}

/// A message to the lease watchdog that is not a valid deadline.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid lease deadline: expected `until MILLISECONDS` or `endless`")]
pub struct NoOrder;

impl fmt::Display for Until {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::At(deadline) => write!(out, "until {deadline}"),
            Self::Endless => out.write_str("endless"),
        }
    }
}

impl FromStr for Until {
    type Err = NoOrder;

    fn from_str(text: &str) -> Result<Self, NoOrder> {
        if text == "endless" {
            return Ok(Self::Endless);
        }
        let deadline = text.strip_prefix("until ").ok_or(NoOrder)?;
        deadline.parse().map(Self::At).map_err(|_| NoOrder)
    }
}

/// A message to the lease watchdog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Order {
    /// The deadline.
    pub until: Until,
    /// Numbers the host's daemons in the order of their starts. Older daemons send none.
    pub daemon: Option<u64>,
}

impl Order {
    /// The order in force after the watchdog receives `next`. A later daemon voids the deadlines of earlier ones, also
    /// those that are still on their way (lease rule R3).
    #[must_use]
    pub fn and_then(self, next: Self) -> Self {
        match next.daemon {
            Some(_) if next.daemon > self.daemon => next,
            Some(_) if next.daemon < self.daemon => self,
            _ => Self { until: self.until.and_then(next.until), ..self },
        }
    }
}

impl fmt::Display for Order {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.until.fmt(out)?;
        self.daemon.map_or(Ok(()), |daemon| write!(out, " daemon {daemon}"))
    }
}

impl FromStr for Order {
    type Err = NoOrder;

    fn from_str(text: &str) -> Result<Self, NoOrder> {
        let Some((until, daemon)) = text.split_once(" daemon ") else {
            return Ok(Self { until: text.parse()?, daemon: None });
        };
        Ok(Self { until: until.parse()?, daemon: Some(daemon.parse().map_err(|_| NoOrder)?) })
    }
}

/// The content of the lease watchdog's status file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchdogStatus {
    /// The lease name, which changes after every expiry.
    pub lease: String,
    /// The lease's deadline.
    pub until: Until,
}

impl fmt::Display for WatchdogStatus {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.lease, self.until)
    }
}

impl FromStr for WatchdogStatus {
    type Err = NoOrder;

    fn from_str(text: &str) -> Result<Self, NoOrder> {
        let (lease, until) = text.trim_end().split_once(' ').ok_or(NoOrder)?;
        Ok(Self { lease: lease.to_owned(), until: until.parse()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadline_round_trips_and_rejects_garbage() {
        for until in [Until::At(0), Until::At(u64::MAX), Until::Endless] {
            assert_eq!(until.to_string().parse(), Ok(until));
            let status = WatchdogStatus { lease: "7-1".to_owned(), until };
            assert_eq!(status.to_string().parse(), Ok(status));
        }
        for text in ["", "until", "until ", "until x", "until -1", "until 18446744073709551616", "endless "] {
            assert_eq!(text.parse::<Until>(), Err(NoOrder), "{text:?}");
        }
    }

    #[test]
    fn start_condition_round_trips() {
        let lease = StartUnder::Lease(LeaseName("kept".to_owned()));
        for under in [lease, StartUnder::Kept, StartUnder::Alone] {
            assert_eq!(under.to_string().parse(), Ok(under));
        }
        assert_eq!("7-1".parse::<StartUnder>(), Err(NoStartUnder));
    }

    #[test]
    fn only_a_later_daemon_shortens_the_lease() {
        let after = |held: &str, next: &str| {
            held.parse::<Order>().unwrap().and_then(next.parse().unwrap()).to_string()
        };
        assert_eq!(after("until 9", "until 5 daemon 2"), "until 5 daemon 2");
        assert_eq!(after("until 9 daemon 1", "until 5 daemon 2"), "until 5 daemon 2");
        assert_eq!(after("until 5 daemon 2", "until 9 daemon 1"), "until 5 daemon 2");
        assert_eq!(after("until 9 daemon 2", "until 5 daemon 2"), "until 9 daemon 2");
        assert_eq!(
            after("until 5 daemon 2", "until 9"),
            "until 9 daemon 2",
            "an older release can still renew"
        );
    }

    #[test]
    fn delayed_deadline_never_shortens_lease() {
        let (early, late) = (Until::At(5), Until::At(9));
        assert_eq!(late.and_then(early), late);
        assert_eq!(early.and_then(late), late);
        assert_eq!(late.and_then(Until::Endless), Until::Endless);
        assert_eq!(Until::Endless.and_then(early), early);
        assert!(early.holds_at(4) && !early.holds_at(5) && Until::Endless.holds_at(u64::MAX));
    }
}
