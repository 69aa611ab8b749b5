//! Commands, options and their help text.
//!
//! VM names and flake references are validated here, before any call to the daemon.

pub(crate) mod access;
pub(crate) mod backup;
pub(crate) mod cluster;
pub(crate) mod context;
pub(crate) mod deployment;
mod duration;
pub(crate) mod events;
pub(crate) mod failover;
pub(crate) mod guest;
pub(crate) mod network;
pub(crate) mod node;
pub(crate) mod plan;
pub(crate) mod rotate_ca;
pub(crate) mod rotate_key;
pub(crate) mod secret;
pub(crate) mod selector;
pub(crate) mod task;
pub(crate) mod top;
pub(crate) mod ui;
pub(crate) mod vm;
pub(crate) mod volume;

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Args, Parser, Subcommand};

use self::access::{ApiTokenCommand, AuditArgs, TenantCommand};
use self::cluster::{ClusterCommand, RebalanceArgs};
use self::context::ContextCommand;
use self::deployment::{DeploymentCommand, RollbackArgs};
use self::events::{EventFilter, EventsArgs};
use self::network::NetworkCommand;
use self::node::NodeCommand;
use self::plan::PlanArgs;
use self::secret::SecretCommand;
use self::task::TaskCommand;
use self::top::TopArgs;
use self::ui::UiArgs;
use self::vm::{ListArgs, LogsArgs, VmCommand};
use self::volume::VolumeCommand;
use crate::context::Origin;
use crate::flake::FlakeReference;
use crate::output::OutputFormat;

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
  9    a task failed
  130  interrupted

Examples:
  blixard deploy            deploy all VMs of the flake in this directory
  blixard vm list           show which VMs run on which nodes
  blixard vm logs -f hello  follow a guest's console";

const GLOBAL: &str = "Global options";

/// Deploy and manage VMs that are defined in a Nix flake.
#[derive(Debug, Parser)]
#[command(name = "blixard", version, after_help = AFTER_HELP)]
pub(crate) struct Cli {
    /// Path of the daemon's Unix socket.
    #[arg(
        long,
        global = true, help_heading = GLOBAL,
        value_name = "PATH",
        env = "BLIXARD_SOCKET",
        hide_env_values = true,
        default_value = "/run/blixard/blixardd.sock"
    )]
    pub(crate) socket: PathBuf,
    #[arg(skip)]
    pub(crate) socket_origin: Origin,
    /// Context to use instead of the current one; see `blixard context`.
    #[arg(long, global = true, help_heading = GLOBAL, value_name = "NAME", env = "BLIXARD_CONTEXT", hide_env_values = true)]
    pub(crate) context: Option<String>,
    #[arg(skip)]
    pub(crate) context_origin: Origin,
    /// Output format.
    #[arg(short, long, global = true, help_heading = GLOBAL, value_name = "FORMAT", value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
    /// Same as `--output json`. Errors are then JSON too, on standard error.
    #[arg(long, global = true, help_heading = GLOBAL)]
    json: bool,
    /// Print no progress. Lists print only names.
    #[arg(short, long, global = true, help_heading = GLOBAL)]
    pub(crate) quiet: bool,
    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Cli {
    pub(crate) const fn output(&self) -> OutputFormat {
        if self.json { OutputFormat::Json } else { self.output }
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Evaluate a flake, then build and run its VMs.
    ///
    /// Locks the flake as the calling user, uploads it to the daemon, and waits until each VM is healthy or has failed.
    /// Once the cluster has accepted the deployment, it continues even if this command is interrupted.
    Deploy(DeployArgs),
    /// Build a flake and show what deploying it would change.
    ///
    /// Shows each VM's spec changes, packages, systemd units and host, and warns if it could not be rolled back. Nothing
    /// is changed. `blixard deploy --plan ID` applies exactly this plan.
    Plan(PlanArgs),
    /// List, show, promote, pause, resume and abort deployments.
    #[command(subcommand)]
    Deployment(DeploymentCommand),
    /// Undo the latest deployment, or return to an earlier one.
    ///
    /// Returns the VMs to their earlier generations, replica by replica. It needs neither the flake nor a builder. Run it
    /// again to undo the deployment before. It does not add or delete VMs, and does not restore the data in volumes.
    /// On a terminal, it asks first if the deployment did not come from the flake in this directory.
    #[command(
        after_help = "Examples:\n  blixard rollback --dry-run\n  blixard rollback\n  blixard rollback --to 7"
    )]
    Rollback(RollbackArgs),
    /// Inspect, access, start, stop, restart and delete VMs.
    #[command(subcommand)]
    Vm(VmCommand),
    /// List VMs. Same as `vm list`.
    #[command(visible_alias = "ls", after_help = "Example:\n  blixard ps -o wide")]
    Ps(ListArgs),
    /// Print a guest's console or journal. Same as `vm logs`.
    #[command(after_help = "Example:\n  blixard logs -f hello")]
    Logs(LogsArgs),
    /// Run, list, wait for and cancel tasks.
    #[command(subcommand)]
    Task(TaskCommand),
    /// List, import, delete and abandon volumes.
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Set, list and delete the secrets of VMs.
    #[command(subcommand)]
    Secret(SecretCommand),
    /// Inspect, cordon, drain and remove nodes.
    #[command(subcommand)]
    Node(NodeCommand),
    /// Set up the cluster and inspect its servers.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Test the network between hosts.
    #[command(subcommand)]
    Network(NetworkCommand),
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
    Watch(EventFilter),
    /// Collect garbage in each node's whole Nix store.
    ///
    /// This also removes unrooted paths that Blixard did not add, unless you pass `--only-blixard`. The closures of kept
    /// VM generations are never removed.
    Gc(GcArgs),
    /// Show a summary of the cluster, and its problems.
    #[command(after_help = "Example:\n  blixard status -o json")]
    Status,
    /// Show the CPU, memory, disk and network use of VMs or hosts.
    ///
    /// On a terminal, the table is refreshed until you press q or Ctrl-C. CPU is in cores. Disk and network are in bytes per
    /// second. It also works without a quorum.
    Top(TopArgs),
    /// Open the web dashboard.
    ///
    /// Serves the dashboard on this machine until you press Ctrl-C, and prints a link that works once. The dashboard uses
    /// the current context, and has your roles.
    Ui(UiArgs),
    /// Show the use and the quotas of tenants.
    #[command(subcommand)]
    Tenant(TenantCommand),
    /// Create, list and revoke API tokens.
    #[command(subcommand)]
    Token(ApiTokenCommand),
    /// Show your user name and roles.
    #[command(after_help = "Example:\n  blixard whoami")]
    Whoami,
    /// Show who did what to which object, oldest first.
    ///
    /// Lists changes, sessions in guests, backups and refused calls. Unless you are an admin, you see your own calls and
    /// the calls on your tenants. It also works without a quorum.
    #[command(after_help = "Examples:\n  blixard audit --since 1d\n  blixard audit --user ci --tenant shop")]
    Audit(AuditArgs),
    /// Select the cluster that commands use, and reach it over SSH or with a token.
    ///
    /// Without `--context` or `--socket`, a token in the environment variable BLIXARD_TOKEN is used instead of a context.
    #[command(subcommand)]
    Context(ContextCommand),
    /// Check that this machine can run Blixard, and suggest a fix for each problem.
    ///
    /// Checks KVM, Nix, systemd, cgroups, disk space, the clock, the daemon and its peers. It also works without a
    /// daemon, and changes nothing. The exit code is 8 if a check fails; warnings do not affect it.
    #[command(after_help = "Example:\n  blixard doctor")]
    Doctor {
        /// The daemon's `host.state_dir`, whose free space is checked.
        #[arg(long, value_name = "DIR", default_value = "/var/lib/blixard", value_parser = no_stream())]
        state_dir: PathBuf,
    },
    /// Print the versions of this program and of the daemon.
    #[command(after_help = "Example:\n  blixard version --json")]
    Version,
    /// Print a shell completion script.
    #[command(after_help = "Example:\n  blixard completions bash > /etc/bash_completion.d/blixard")]
    Completions {
        /// Shell to generate completions for.
        #[arg(value_enum, value_name = "SHELL")]
        shell: Shell,
    },
    /// Connect standard input and output to the daemon's socket (for SSH contexts).
    #[command(hide = true, after_help = "Example:\n  blixard proxy")]
    Proxy,
    /// Write the man pages to a directory (for packagers).
    #[command(hide = true, after_help = "Example:\n  blixard man /usr/local/share/man/man1")]
    Man {
        /// Output directory, created if it does not exist.
        #[arg(value_name = "DIR", value_parser = no_stream())]
        dir: PathBuf,
    },
}

const GC_HELP: &str = "\
Examples:
  blixard gc --dry-run   show how much space is kept, and how much would be freed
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
    /// Remove only the closures and sources that Blixard no longer needs, and keep all other garbage.
    #[arg(long)]
    pub(crate) only_blixard: bool,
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

#[derive(Debug, Default, Args)]
#[command(after_help = DEPLOY_HELP)]
#[expect(clippy::struct_excessive_bools, reason = "each is an independent flag")]
pub(crate) struct DeployArgs {
    /// Flake reference, optionally with a VM: `REF#NAME`, `REF#microvms.NAME` or, for a microvm.nix guest,
    /// `REF#nixosConfigurations.NAME`. Without `#`, all VMs are deployed. Several references must name the same flake.
    #[arg(value_name = "FLAKEREF", env = "BLIXARD_FLAKE", hide_env_values = true, default_value = ".")]
    pub(crate) flakes: Vec<FlakeReference>,
    /// Take over VMs that were deployed from another flake.
    #[arg(long)]
    pub(crate) take_over: bool,
    /// Stop and delete VMs that were removed from this flake. Their volumes are kept.
    #[arg(long)]
    pub(crate) prune: bool,
    /// Evaluate and show the plan, without building or changing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Build and show the plan, without changing anything. Same as `blixard plan`.
    #[arg(long, conflicts_with_all = ["dry_run", "no_wait"])]
    pub(crate) plan_only: bool,
    /// Apply exactly this plan of `blixard plan`, and fail if it is stale.
    #[arg(long, value_name = "ID", value_parser = plan::plan_id, conflicts_with_all = ["dry_run", "plan_only"])]
    pub(crate) plan: Option<String>,
    /// Return once the deployment is committed, without waiting for the VMs to become healthy.
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) no_wait: bool,
    /// Exit with code 8 after this time, such as 10m. It includes the build. A committed deployment continues.
    #[arg(long, value_name = "TIME", value_parser = duration::duration)]
    pub(crate) timeout: Option<Duration>,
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

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct StaleArg {
    /// Read this server's local state without a quorum. It may be out of date.
    #[arg(long)]
    pub(crate) stale: bool,
}

/// Parses a path for which a standard stream cannot stand in.
fn no_stream() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| {
        let problem =
            "standard input and output are not supported here; pass a path, or `./-` for one named `-`";
        if path.as_os_str() == "-" { Err(problem) } else { Ok(path) }
    })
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
