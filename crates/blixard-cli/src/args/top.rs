//! Arguments of `blixard top`.

use std::time::Duration;

use blixard_types::TenantName;
use clap::{Args, ValueEnum};

use super::duration::duration;

const HELP: &str = "\
Examples:
  blixard top                      VMs, with the busiest first
  blixard top nodes --sort memory  hosts, with the most memory in use first
  blixard top --tenant shop --json";

/// Each refresh calls every host.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct TopArgs {
    /// What to list.
    #[arg(value_enum, value_name = "LIST", default_value_t = Listing::Vms)]
    pub(crate) listing: Listing,
    /// Only list VMs of this tenant, or the hosts that run them.
    #[arg(long, value_name = "TENANT")]
    pub(crate) tenant: Option<TenantName>,
    /// Only list this node, or its VMs. May be repeated.
    #[arg(long, value_name = "NODE")]
    pub(crate) node: Vec<String>,
    /// Sort by this column. The highest use comes first.
    #[arg(long, value_enum, value_name = "COLUMN", default_value_t = SortKey::Cpu)]
    pub(crate) sort: SortKey,
    /// Time between refreshes on a terminal, at least 1s.
    #[arg(long, value_name = "TIME", value_parser = interval, default_value = "2s", conflicts_with = "once")]
    pub(crate) interval: Duration,
    /// Print one table and exit, also on a terminal.
    #[arg(long)]
    pub(crate) once: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Listing {
    #[value(alias = "vm")]
    Vms,
    #[value(alias = "node")]
    Nodes,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum SortKey {
    Cpu,
    Memory,
    Disk,
    Network,
    Name,
}

fn interval(text: &str) -> Result<Duration, String> {
    let interval = duration(text)?;
    if interval < INTERVAL_MIN { Err("the interval must be at least 1s".to_owned()) } else { Ok(interval) }
}
