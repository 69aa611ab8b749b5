//! Arguments of `blixard node`.

use std::time::Duration;

use blixard_types::NodeName;
use clap::{Args, Subcommand};

use super::StaleArg;
use super::duration::duration;
use super::selector::SelectorArg;

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List nodes.
    #[command(visible_alias = "ls", after_help = "Example:\n  blixard node list -o wide")]
    List {
        #[command(flatten)]
        labels: SelectorArg,
        #[command(flatten)]
        stale: StaleArg,
    },
    /// Show the details of a node, and the VMs on it.
    #[command(visible_aliases = ["status", "info"], alias = "inspect", after_help = "Example:\n  blixard node show beta")]
    Show {
        #[command(flatten)]
        node: NodeArg,
        #[command(flatten)]
        stale: StaleArg,
    },
    /// Stop scheduling new VMs on a node. Its current VMs keep running.
    #[command(after_help = "Example:\n  blixard node cordon beta")]
    Cordon(NodeArg),
    /// Allow scheduling on a node again, and cancel its drain.
    #[command(after_help = "Example:\n  blixard node uncordon beta")]
    Uncordon(NodeArg),
    /// Cordon a node and move all its VMs to other hosts.
    ///
    /// Each VM is shut down gracefully and rescheduled. The next move starts when it is healthy. A VM that fits on no
    /// other host, or that has a local volume, stays until the deadline.
    /// Without `--deadline`, the command exits with code 8 as soon as only such VMs are left.
    #[command(after_help = "Example:\n  blixard node drain beta --deadline 30m --max-parallel 2")]
    Drain(DrainArgs),
    /// Declare that a node is powered off, so that its VMs are rescheduled.
    ///
    /// A host is declared lost automatically when its lease expires. Use this command for what a lease does not cover:
    /// VMs that keep running during a network partition, and hosts that held no lease. If the node is still powered on,
    /// two copies of those VMs will run.
    #[command(after_help = "Example:\n  blixard node lost beta --confirm")]
    Lost(LostArgs),
    /// Approve a node's new name, if the policy has logins or labels for the old or the new one.
    ///
    /// Change `node.name` on the node too, or it asks for its configured name again. Other renames need only that.
    #[command(after_help = "Example:\n  blixard node rename beta office")]
    Rename {
        #[command(flatten)]
        node: NodeArg,
        /// The new name.
        #[arg(value_name = "NAME")]
        name: NodeName,
    },
    /// Remove a node from the cluster.
    ///
    /// The node must not run any VMs. A leader transfers leadership first. Afterwards, all nodes reject its
    /// certificate.
    #[command(visible_alias = "rm", alias = "delete", after_help = "Example:\n  blixard node remove beta")]
    Remove(RemoveArgs),
}

#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Node name or ID.
    #[arg(value_name = "NODE")]
    pub(crate) node: String,
    /// Check whether the node can be removed, without removing it.
    #[arg(long)]
    pub(crate) dry_run: bool,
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
    /// Show where each VM would move, without changing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Return immediately.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

#[derive(Debug, Args)]
pub(crate) struct LostArgs {
    #[command(flatten)]
    pub(crate) node: NodeArg,
    /// Confirm that the node is off, and stays off until its VMs are rescheduled. Otherwise only a preview is shown.
    #[arg(short = 'y', long, visible_alias = "yes")]
    pub(crate) confirm: bool,
    /// Proceed even if the node is reachable (its VMs are killed when its lease expires) or no other host accepts VMs.
    #[arg(long)]
    pub(crate) force: bool,
}
