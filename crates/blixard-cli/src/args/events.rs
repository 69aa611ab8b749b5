//! Arguments of `blixard events` and `blixard watch`.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use blixard_types::VmId;
use clap::Args;

use super::duration::duration;

#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    #[command(flatten)]
    pub(crate) filter: EventFilter,
    /// Keep printing new events until interrupted.
    #[arg(short, long)]
    pub(crate) follow: bool,
}

#[derive(Debug, Args)]
pub(crate) struct EventFilter {
    /// Show events after this revision (the first column, or `after` in JSON).
    #[arg(long, value_name = "REVISION", value_parser = after, conflicts_with = "since")]
    after: Option<After>,
    /// Show events newer than a duration (1h) or a UTC time (2026-01-31T12:00:00Z). A bare number is a revision.
    #[arg(long, value_name = "TIME", value_parser = start)]
    since: Option<Start>,
    /// Only show events of this VM.
    #[arg(long, value_name = "VM")]
    pub(crate) vm: Option<VmId>,
    /// Only show events of this node (name or ID).
    #[arg(long, value_name = "NODE")]
    pub(crate) node: Option<String>,
}

impl EventFilter {
    pub(crate) fn start(&self) -> Option<Start> {
        self.after.map(Start::Revision).or(self.since)
    }
}

/// The point in the cluster's event history from which events are listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    Revision(After),
    Time(Since),
}

/// The value of `--since`: a time in the past.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Since {
    Ago(Duration),
    /// An absolute time, as the duration since the Unix epoch.
    At(Duration),
}

impl Since {
    /// Converts this time to milliseconds since the Unix epoch.
    pub(crate) fn at_ms(self, now_ms: u64) -> u64 {
        let time = match self {
            Self::Ago(ago) => Duration::from_millis(now_ms).saturating_sub(ago),
            Self::At(time) => time,
        };
        u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
    }
}

pub(super) fn since(text: &str) -> Result<Since, String> {
    if let Ok(time) = humantime::parse_rfc3339_weak(text) {
        return Ok(Since::At(time.duration_since(UNIX_EPOCH).unwrap_or_default()));
    }
    let expected = "expected a duration such as 1h30m, or a UTC time such as 2026-01-31T12:00:00Z";
    duration(text).map(Since::Ago).map_err(|_| expected.to_owned())
}

fn start(text: &str) -> Result<Start, String> {
    after(text).map(Start::Revision).or_else(|_| since(text).map(Start::Time))
}

/// The value of `--after`: a position in the cluster's event history. It consists of a revision (a Raft log index) and
/// an incarnation, which each disaster recovery increases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct After {
    /// The cluster incarnation, which each disaster recovery increases; 0 if unknown.
    pub(crate) incarnation: u64,
    pub(crate) revision: u64,
}

impl fmt::Display for After {
    /// Formats the position as `--after` accepts it. The incarnation is omitted until the cluster's first disaster
    /// recovery.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.incarnation > 1 {
            write!(out, "{}/", self.incarnation)?;
        }
        write!(out, "{}", self.revision)
    }
}

fn after(text: &str) -> Result<After, String> {
    let (incarnation, revision) = text.split_once('/').unwrap_or(("1", text));
    let wrong = |_| "expected a revision from the first column of `events`, such as 120 or 2/120".to_owned();
    let number = |text: &str| text.parse::<u64>().map_err(wrong);
    Ok(After { incarnation: number(incarnation)?, revision: number(revision)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revision_round_trips_through_its_display() {
        for (text, incarnation, revision) in [("0", 1, 0), ("120", 1, 120), ("3123456/120", 3_123_456, 120)] {
            let read = After { incarnation, revision };
            assert_eq!(after(text), Ok(read));
            assert_eq!(read.to_string(), text);
        }
        for wrong in ["", "/", "2/", "/120", "-1", "1/2/3", "now"] {
            assert!(after(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn since_takes_bare_number_as_revision() {
        assert_eq!(start("120"), Ok(Start::Revision(After { incarnation: 1, revision: 120 })));
        assert_eq!(start("120s"), Ok(Start::Time(Since::Ago(Duration::from_mins(2)))));
        assert_eq!(start("1970-01-01T00:01:00Z"), Ok(Start::Time(Since::At(Duration::from_mins(1)))));
        assert!(start("yesterday").is_err());
    }
}
