//! Commands, options and their help text.
//!
//! VM names and flake references are validated here, before any call to the daemon.

pub(crate) mod cluster;
pub(crate) mod volume;

use std::path::PathBuf;

use blixard_types::{TenantName, VmId};
use clap::{Args, Parser, Subcommand};

use self::cluster::WatchArgs;
use self::cluster::{ClusterCommand, DrainArgs, EventsArgs, LostArgs, NodeArg, RebalanceArgs, RemoveArgs};
use self::volume::VolumeCommand;
use crate::flake::FlakeReference;
use crate::output::{OutputFormat, VM_STATUSES};

const AFTER_HELP: &str = "\
Exit codes:
  0    success
  1    internal error in blixard or the daemon
  2    invalid command line
  3    the daemon is unreachable or temporarily unavailable
  4    permission denied
  5    VM, node or volume not found
  6    rejected by the cluster, or not confirmed
  7    the flake could not be locked, evaluated or built
  8    accepted but not finished, a VM is not healthy, or a check failed
  130  interrupted

Examples:
  blixard deploy            deploy all VMs of the flake in this directory
  blixard vm list           show which VMs run on which nodes
  blixard vm logs -f hello  follow a guest's console";

/// Deploy and manage VMs that are defined in a Nix flake.
#[derive(Debug, Parser)]
#[command(name = "blixard", version, after_help = AFTER_HELP)]
pub(crate) struct Cli {
    /// Path of the daemon's Unix socket.
    #[arg(
        long,
        global = true,
        value_name = "PATH",
        env = "BLIXARD_SOCKET",
        hide_env_values = true,
        default_value = "/run/blixard/blixardd.sock"
    )]
    pub(crate) socket: PathBuf,
    /// Output format.
    #[arg(short, long, global = true, value_name = "FORMAT", value_enum, default_value_t = OutputFormat::Table)]
    pub(crate) output: OutputFormat,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Evaluate a flake, then build and run its VMs.
    ///
    /// Locks the flake as the calling user, uploads it to the daemon, and waits until each VM is healthy or has failed.
    /// Once the cluster has accepted the deployment, it continues even if this command is interrupted.
    Deploy(DeployArgs),
    /// Inspect, start, stop, restart and delete VMs.
    #[command(subcommand)]
    Vm(VmCommand),
    /// List, import, delete and abandon volumes.
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Inspect, cordon, drain and remove nodes.
    #[command(subcommand)]
    Node(NodeCommand),
    /// Set up the cluster and inspect its servers.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Rebalance VMs across nodes with as few moves as possible.
    ///
    /// Moves VMs whose host no longer matches their constraints, VMs whose affinities prefer another host, and VMs on
    /// hosts that are fuller than others. Each VM is shut down gracefully. The next move starts when it is healthy
    /// again.
    #[command(after_help = "Example:\n  blixard rebalance --dry-run")]
    Rebalance(RebalanceArgs),
    /// Show cluster events, oldest first.
    #[command(
        after_help = "Examples:\n  blixard events --since 1h\n  blixard events --vm shop/web --after 120 -f"
    )]
    Events(EventsArgs),
    /// Stream new cluster events until interrupted.
    #[command(after_help = "Example:\n  blixard watch --node beta")]
    Watch(WatchArgs),
    /// Run Nix garbage collection on the nodes.
    ///
    /// This collects each node's whole Nix store, including unrooted paths that Blixard did not create. The closures of
    /// kept VM generations are never removed.
    Gc(GcArgs),
    /// Show a summary of the cluster.
    #[command(after_help = "Example:\n  blixard status -o json")]
    Status,
    /// Print a shell completion script.
    #[command(after_help = "Example:\n  blixard completions bash > /etc/bash_completion.d/blixard")]
    Completions {
        /// Shell to generate completions for.
        #[arg(value_enum)]
        shell: Shell,
    },
    /// Write the man pages to a directory (for packagers).
    #[command(hide = true, after_help = "Example:\n  blixard man /usr/local/share/man/man1")]
    Man {
        /// Output directory, created if it does not exist.
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
}

const GC_HELP: &str = "\
Examples:
  blixard gc --dry-run   show how much space would be freed
  blixard gc --keep 3    keep three generations of each VM, then collect
  blixard gc --node n2   collect the store of one node";

#[derive(Debug, Args)]
#[command(after_help = GC_HELP)]
pub(crate) struct GcArgs {
    /// Show what would be removed, without removing it.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Delete all but the newest N generations of each VM. The target and the running generation are always kept.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) keep: Option<u64>,
    /// Collect only this node's store. `--keep` still applies to the whole cluster.
    #[arg(long, value_name = "NAME")]
    pub(crate) node: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Shell {
    Bash,
    Zsh,
    Fish,
}

const DEPLOY_HELP: &str = "\
Examples:
  blixard deploy                        all VMs of the flake in this directory
  blixard deploy .#web .#api            only the VMs `web` and `api`
  blixard deploy --dry-run              preview the changes
  blixard deploy --prune                also delete VMs removed from the flake
  blixard deploy github:owner/infra -L  a remote flake, with build logs";

#[derive(Debug, Args)]
#[command(after_help = DEPLOY_HELP)]
#[expect(clippy::struct_excessive_bools, reason = "each is an independent flag")]
pub(crate) struct DeployArgs {
    /// Flake reference, optionally with a VM: `REF#NAME`, `REF#microvms.NAME` or, for a microvm.nix guest,
    /// `REF#nixosConfigurations.NAME`. Without `#`, all VMs are deployed. Several references must name the same flake.
    #[arg(value_name = "FLAKEREF", env = "BLIXARD_FLAKE", hide_env_values = true, default_value = ".")]
    pub(crate) flake: FlakeReference,
    /// Take over VMs that were deployed from another flake.
    #[arg(long)]
    pub(crate) take_over: bool,
    /// Stop and delete VMs that were removed from this flake. Their volumes are kept.
    #[arg(long)]
    pub(crate) prune: bool,
    /// Evaluate and show the plan, without building or changing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Print build logs.
    #[arg(short = 'L', long)]
    pub(crate) print_build_logs: bool,
    /// Use FLAKEREF for the input INPUT, without changing flake.lock. May be repeated.
    #[arg(long, num_args = 2, value_names = ["INPUT", "FLAKEREF"])]
    pub(crate) override_input: Vec<String>,
    /// Print the stack trace if the evaluation fails.
    #[arg(long)]
    pub(crate) show_trace: bool,
    /// Always rejected. It is parsed so that the error can give the reason.
    #[arg(long, hide = true)]
    pub(crate) impure: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum VmCommand {
    /// List VMs.
    #[command(
        after_help = "Examples:\n  blixard vm list --tenant shop --status failed\n  blixard vm list -l app=db --watch"
    )]
    List(ListArgs),
    /// Show the details of a VM. `-o json` includes its full spec.
    #[command(after_help = "Example:\n  blixard vm show hello -o json")]
    Show {
        #[command(flatten)]
        vm: VmArg,
        #[command(flatten)]
        stale: StaleArg,
    },
    /// Explain a VM's placement: each host's score, or why it is not eligible.
    ///
    /// The eligible host with the highest score wins. A tie goes to the host with the most free memory, or with the
    /// least if the spec uses `binpack`.
    #[command(after_help = "Example:\n  blixard vm explain shop/web")]
    Explain {
        #[command(flatten)]
        vm: VmArg,
        #[command(flatten)]
        stale: StaleArg,
    },
    /// Start VMs and wait until they are healthy.
    #[command(after_help = "Example:\n  blixard vm start shop/web")]
    Start(ChangeArgs),
    /// Stop VMs. They stay stopped when their flake is deployed again.
    #[command(after_help = "Examples:\n  blixard vm stop web api --no-wait\n  blixard vm stop -l app=db")]
    Stop(ChangeArgs),
    /// Shut VMs down gracefully, start them again, and wait until they are healthy.
    #[command(after_help = "Example:\n  blixard vm restart shop/web")]
    Restart(ChangeArgs),
    /// List a VM's generations, newest first. Up to ten are kept.
    #[command(after_help = "Example:\n  blixard vm history hello")]
    History {
        #[command(flatten)]
        vm: VmArg,
    },
    /// Stop and delete VMs. Their volumes and files are kept unless `--volumes` is given.
    #[command(after_help = "Example:\n  blixard vm delete hello --volumes --confirm")]
    Delete(DeleteArgs),
    /// Print a guest's console.
    #[command(after_help = "Example:\n  blixard vm logs -n 50 -f hello")]
    Logs(LogsArgs),
    /// Follow a guest's console (read-only) until interrupted.
    #[command(after_help = "Example:\n  blixard vm console hello")]
    Console {
        #[command(flatten)]
        vm: VmArg,
    },
}

impl VmCommand {
    /// The VM that the command names, if it names exactly one.
    pub(crate) const fn vm(&self) -> Option<&VmId> {
        match self {
            Self::List(_) => None,
            Self::Show { vm, .. }
            | Self::Explain { vm, .. }
            | Self::History { vm }
            | Self::Console { vm } => Some(&vm.vm),
            Self::Start(args) | Self::Stop(args) | Self::Restart(args) => Some(&args.vm.vm),
            Self::Delete(args) => Some(&args.change.vm.vm),
            Self::Logs(args) => Some(&args.vm.vm),
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Only list VMs of this tenant.
    #[arg(long, value_name = "TENANT")]
    pub(crate) tenant: Option<TenantName>,
    /// Only list VMs that are on this node or last ran there.
    #[arg(long, value_name = "NODE")]
    pub(crate) node: Option<String>,
    /// Only list VMs with this status.
    #[arg(long, value_name = "STATUS", value_parser = VM_STATUSES)]
    pub(crate) status: Option<String>,
    #[command(flatten)]
    pub(crate) stale: StaleArg,
}

#[derive(Debug, Args)]
pub(crate) struct VmArg {
    /// VM name: `tenant/name`, or `name` in the tenant `default`.
    #[arg(value_name = "VM")]
    pub(crate) vm: VmId,
}

#[derive(Debug, Args)]
pub(crate) struct ChangeArgs {
    #[command(flatten)]
    pub(crate) vm: VmArg,
    /// Return immediately.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    pub(crate) change: ChangeArgs,
    /// Also delete the VM's volumes and all other files in its state directory. Requires `--confirm`.
    #[arg(long)]
    pub(crate) volumes: bool,
    /// Show what would be deleted, without deleting it.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Confirm `--volumes`, which otherwise only shows what would be deleted.
    #[arg(long)]
    pub(crate) confirm: bool,
}

#[derive(Debug, Args)]
pub(crate) struct LogsArgs {
    #[command(flatten)]
    pub(crate) vm: VmArg,
    /// Follow new output until interrupted or a task ends, even if the VM moves to another host.
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Start with the last N lines.
    #[arg(short = 'n', long, value_name = "N")]
    pub(crate) lines: Option<u32>,
    /// Prefix each line with its timestamp.
    #[arg(short, long)]
    pub(crate) timestamps: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List nodes.
    #[command(after_help = "Example:\n  blixard node list -o wide")]
    List {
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
    #[command(after_help = "Example:\n  blixard node drain beta --deadline 30m --max-parallel 2")]
    Drain(DrainArgs),
    /// Declare that a node is powered off, so that its VMs are rescheduled.
    ///
    /// A host is declared lost automatically when its lease expires. Use this command for what a lease does not cover:
    /// VMs that keep running during a network partition, and hosts that held no lease. If the node is still powered on,
    /// two copies of those VMs will run.
    #[command(after_help = "Example:\n  blixard node lost beta --confirm")]
    Lost(LostArgs),
    /// Remove a node from the cluster.
    ///
    /// The node must not run any VMs. A leader transfers leadership first. Afterwards, all nodes reject its
    /// certificate.
    #[command(after_help = "Example:\n  blixard node remove beta")]
    Remove(RemoveArgs),
}

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct StaleArg {
    /// Read this server's local state without a quorum. It may be out of date.
    #[arg(long)]
    pub(crate) stale: bool,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn clap_definition_is_consistent() {
        Cli::command().debug_assert();
    }
}
