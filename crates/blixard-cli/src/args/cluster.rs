//! Arguments of the cluster, node, rebalance and event commands.

use std::fmt;
use std::time::Duration;

use blixard_types::VmId;
use clap::{Args, Subcommand, ValueEnum};

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Create the cluster's certificate authority, so that other nodes can join.
    ///
    /// Requires `cluster.listen` in the daemon's configuration. Running VMs are not affected. The command is
    /// idempotent.
    #[command(after_help = "Example:\n  blixard cluster init")]
    Init,
    /// Manage join tokens.
    #[command(subcommand)]
    Token(TokenCommand),
    /// Show or set whether VMs may preempt VMs of lower priority.
    ///
    /// Preemption is off by default. When it is on, a VM with `placement.preempts` that fits on no host stops VMs of
    /// lower priority. Those are rescheduled, or stay pending until there is capacity.
    #[command(after_help = "Example:\n  blixard cluster preemption on")]
    Preemption {
        /// New setting. Omit it to show the current one.
        #[arg(value_enum, value_name = "on|off")]
        to: Switch,
    },
    /// Show each server's Raft role, replication progress and disk usage.
    #[command(after_help = "Example:\n  blixard cluster status -o json")]
    Status {
        /// Also compare the digests of the servers' states.
        #[arg(long)]
        digest: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create and print a single-use join token.
    ///
    /// The token contains the servers' addresses and the fingerprint of the cluster's certificate authority. On the new
    /// machine, run `blixardd --join TOKEN`, or save the token in the file that `cluster.join_file` names.
    #[command(after_help = "Example:\n  blixard cluster token create --ttl 10m --role server")]
    Create {
        /// Time until the token expires, such as 10m, 1h30m or 7d.
        #[arg(long, value_name = "TIME", default_value = "1h", value_parser = duration)]
        ttl: Duration,
        /// Role that the new node may take. May be repeated. By default, all roles are allowed.
        #[arg(long = "role", value_name = "ROLE", value_enum)]
        roles: Vec<RoleArg>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Switch {
    On,
    Off,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum RoleArg {
    Server,
    Host,
    Builder,
}

#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Node name or ID.
    #[arg(value_name = "NODE")]
    pub(crate) node: String,
    /// Return immediately.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

#[derive(Debug, Args)]
pub(crate) struct NodeArg {
    /// Node name or ID.
    #[arg(value_name = "NODE")]
    pub(crate) node: String,
}

#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    #[command(flatten)]
    pub(crate) node: NodeArg,
    /// Stop the remaining VMs after this time, such as 30m, even if they cannot run elsewhere.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) deadline: Option<Duration>,
    /// Maximum number of VMs to move at a time.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) max_parallel: u32,
    /// Return immediately.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

#[derive(Debug, Args)]
pub(crate) struct LostArgs {
    #[command(flatten)]
    pub(crate) node: NodeArg,
    /// Confirm that the node is off, and stays off until its VMs are rescheduled. Otherwise only a preview is shown.
    #[arg(long)]
    pub(crate) confirm: bool,
    /// Proceed even if the node is reachable (its VMs are killed when its lease expires) or no other host accepts VMs.
    #[arg(long)]
    pub(crate) force: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RebalanceArgs {
    /// Show which VMs would move and why, without moving them.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Maximum number of VMs to move at a time.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) max_parallel: u32,
    /// Return immediately.
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Cancel the running rebalance. Moves in progress finish.
    #[arg(long, conflicts_with_all = ["dry_run", "max_parallel", "no_wait"])]
    pub(crate) stop: bool,
}

#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    /// Show events after this revision (the first column, or `after` in JSON).
    #[arg(long, alias = "since", value_name = "REVISION", value_parser = after)]
    pub(crate) after: Option<After>,
    #[command(flatten)]
    pub(crate) about: EventFilter,
}

/// Filters for events.
#[derive(Debug, Args)]
pub(crate) struct EventFilter {
    /// Only show events of this VM.
    #[arg(long, value_name = "VM")]
    pub(crate) vm: Option<VmId>,
    /// Only show events of this node (name or ID).
    #[arg(long, value_name = "NODE")]
    pub(crate) node: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    /// Start after this revision (the first column, or `after` in JSON) instead of now.
    #[arg(long, alias = "since", value_name = "REVISION", value_parser = after)]
    pub(crate) after: Option<After>,
    #[command(flatten)]
    pub(crate) about: EventFilter,
}

/// A revision and its cluster incarnation. Each recovery starts a new incarnation with its own revisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct After {
    /// 0 if unknown.
    pub(crate) incarnation: u64,
    pub(crate) revision: u64,
}

impl fmt::Display for After {
    /// Omits the incarnation until the first recovery.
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

fn duration(text: &str) -> Result<Duration, String> {
    let wrong = || "expected a number with s, m, h or d, as in 10m".to_owned();
    let unit = text.chars().next_back().ok_or_else(wrong)?;
    let number: u64 = text.strip_suffix(unit).and_then(|number| number.parse().ok()).ok_or_else(wrong)?;
    let seconds = match unit {
        's' => Some(number),
        'm' => number.checked_mul(60),
        'h' => number.checked_mul(3600),
        'd' => number.checked_mul(86_400),
        _ => None,
    };
    seconds.filter(|&seconds| seconds > 0).map(Duration::from_secs).ok_or_else(wrong)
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
    fn a_time_is_a_number_with_a_unit() {
        for (text, seconds) in [("90s", 90), ("10m", 600), ("2h", 7200), ("1d", 86_400)] {
            assert_eq!(duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        for wrong in ["", "10", "m", "-1m", "1.5h", "0s", "1w", "99999999999999999d", "1 m"] {
            assert!(duration(wrong).is_err(), "{wrong}");
        }
    }
}
