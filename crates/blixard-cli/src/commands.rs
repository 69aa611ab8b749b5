//! The commands. Each module has the arguments, the action and the output of one command.
//!
//! Commands do not import from each other. Code that they share belongs in a lower module, such as `resources`.

mod audit;
mod backup;
mod build;
mod cluster;
mod context;
mod deploy;
mod deployment;
mod doctor;
mod events;
mod gc;
mod gitops;
mod ingress;
mod network;
mod node;
mod notification;
mod operation;
mod packaging;
mod proxy;
mod rebalance;
mod rollback;
mod secret;
mod snapshot;
mod status;
mod task;
mod tenant;
mod token;
pub(crate) mod top;
mod ui;
mod user;
mod version;
pub(crate) mod vm;
mod volume;
mod whoami;

use std::io::Write;
use std::path::PathBuf;

use blixard_model::TenantName;
use clap::{Parser, Subcommand};

use crate::args::{GlobalArgs, no_stream};
use crate::connect::{Channel, Target, connect, connect_once, select};
use crate::environment::{Environment, SUCCESS};
use crate::error::{Failure, Result};
use crate::output::{Out, OutputFormat};
use crate::session::Session;
use crate::terminal::progress::Reporter;
use crate::terminal::screen::Screen;
use audit::AuditArgs;
use backup::BackupCommand;
use build::BuildCommand;
use cluster::ClusterCommand;
use context::ContextCommand;
use deploy::DeployArgs;
use deploy::plan::PlanArgs;
use deployment::DeploymentCommand;
use events::{EventFilter, EventsArgs};
use gc::GcArgs;
use gitops::GitopsCommand;
use ingress::IngressCommand;
use network::NetworkCommand;
use node::NodeCommand;
use notification::NotificationCommand;
use operation::OperationCommand;
use packaging::Shell;
use rebalance::RebalanceArgs;
use rollback::RollbackArgs;
use secret::SecretCommand;
use snapshot::SnapshotCommand;
use task::TaskCommand;
use tenant::TenantCommand;
use token::ApiTokenCommand;
use top::TopArgs;
use ui::UiArgs;
use user::UserCommand;
use vm::VmCommand;
use vm::guest::GuestCommand;
use vm::list::ListArgs;
use vm::logs::LogsArgs;
use volume::VolumeCommand;

pub(crate) use volume::VolumesOf;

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

/// Deploy and manage VMs that are defined in a Nix flake.
#[derive(Debug, Parser)]
#[command(name = "blixard", version, after_help = AFTER_HELP)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: GlobalArgs,

    #[command(subcommand)]
    pub(crate) command: Command,

    /// Whether the command names a VM, a volume or a secret without its tenant.
    #[arg(skip)]
    pub(crate) has_bare_name: bool,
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
    /// List, show, wait for, promote, pause, resume and abort deployments.
    #[command(subcommand)]
    Deployment(DeploymentCommand),
    /// Undo the latest deployment, or return to an earlier one.
    ///
    /// Returns the VMs to their earlier generations, replica by replica. It needs neither the flake nor a builder. Run it
    /// again to undo the deployment before. It does not add or delete VMs. Only `vm rollback --with-data` restores data.
    /// On a terminal, it asks first if the deployment did not come from the flake in this directory.
    #[command(
        after_help = "Examples:\n  blixard rollback --dry-run\n  blixard rollback\n  blixard rollback --to 7"
    )]
    Rollback(RollbackArgs),
    /// List, sync, pause and resume the Git repositories that the cluster deploys from.
    #[command(subcommand)]
    Gitops(GitopsCommand),
    /// List the evaluations and builds that have failed, and read their logs.
    #[command(subcommand)]
    Build(BuildCommand),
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
    /// List, import, export, delete and abandon volumes.
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Create, list, delete and restore snapshots of a VM's volumes.
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Create, list, verify, restore and delete backups of a VM's volumes.
    ///
    /// `blixard cluster backup` backs up the cluster's own state.
    #[command(subcommand)]
    Backup(BackupCommand),
    /// List, follow and cancel long operations, such as snapshots and backups.
    #[command(subcommand)]
    Operation(OperationCommand),
    /// Set, list and delete the secrets of VMs.
    #[command(subcommand)]
    Secret(SecretCommand),
    /// Inspect, cordon, drain, update and remove nodes.
    #[command(subcommand)]
    Node(NodeCommand),
    /// Set up the cluster and inspect its servers.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Test the network between hosts.
    #[command(subcommand)]
    Network(NetworkCommand),
    /// List the domains that the ingress serves, and renew their certificates.
    #[command(subcommand)]
    Ingress(IngressCommand),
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
    /// List and test the receivers of notifications.
    #[command(subcommand)]
    Notification(NotificationCommand),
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
    /// List users, their roles and their API tokens.
    #[command(subcommand)]
    User(UserCommand),
    /// Create, list, renew and revoke API tokens.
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
        /// Also print what a bug report needs: versions, hardware, nodes and the kinds of problems. It has names, but no
        /// secrets and no logs.
        #[arg(long)]
        report: bool,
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
    /// Print the directory near the current one from which Nix has copied a flake, if there is one (for the flake's apps).
    #[command(hide = true, after_help = "Example:\n  blixard find-flake /nix/store/HASH-source")]
    FindFlake {
        /// The flake's directory in the Nix store.
        #[arg(value_name = "DIR", value_parser = no_stream())]
        copy: PathBuf,
    },
    /// Write the man pages to a directory (for packagers).
    #[command(hide = true, after_help = "Example:\n  blixard man /usr/local/share/man/man1")]
    Man {
        /// Output directory, created if it does not exist.
        #[arg(value_name = "DIR", value_parser = no_stream())]
        dir: PathBuf,
    },
}

/// Runs a command and returns its exit code, which is not zero only if it comes from a program in a guest.
/// `in_tenant` parses the command line again, with its bare names in a tenant.
pub(crate) async fn run(
    cli: Cli,
    in_tenant: impl FnOnce(&TenantName) -> Result<Cli>,
    environment: &mut Environment<'_>,
) -> Result<u8> {
    let Cli { global, mut command, has_bare_name } = cli;
    let target = match command {
        // These commands must work whatever the contexts file contains.
        Command::Context(_)
        | Command::Proxy
        | Command::Completions { .. }
        | Command::FindFlake { .. }
        | Command::Man { .. } => Target::Socket(global.socket.clone()),
        _ => select(&global, &environment.remote_access, environment.err_terminal.is_some())?,
    };
    // The proxy of `vm ssh` logs in to the node itself, so a connection here would prompt for a password twice.
    let is_proxied =
        matches!((&command, &target), (Command::Vm(VmCommand::Guest(GuestCommand::Ssh(_))), Target::Ssh(_)));
    let opened = if has_bare_name && !is_proxied { Some(Box::pin(connect(&target)).await?) } else { None };
    if let Some(channel) = &opened
        && let Some(tenant) = whoami::only_tenant(channel).await?
    {
        command = in_tenant(&tenant)?.command;
    }
    if let Command::Vm(VmCommand::Console { vm, read_only: false }) = &command
        && Box::pin(vm::guest::console::run(&global, &target, opened.clone(), &vm.vm, environment)).await?
    {
        return Ok(SUCCESS);
    }
    if let Command::Top(args) = &command
        && let Some(terminal) = top::live_terminal(&global, args, environment)
    {
        return Box::pin(top::live(&target, args, terminal, environment)).await.map(|()| SUCCESS);
    }
    match command {
        Command::Vm(VmCommand::Guest(command)) => {
            vm::guest::run(&global, &target, opened, &command, environment).await
        }
        Command::Proxy => proxy::run(&global.socket, environment).await.map(|()| SUCCESS),
        command => run_formatted(command, &global, &target, opened, environment).await.map(|()| SUCCESS),
    }
}

/// Runs a command that formats its own output, unlike the commands that pass on the bytes of a guest.
async fn run_formatted(
    command: Command,
    global: &GlobalArgs,
    target: &Target,
    opened: Option<Channel>,
    environment: &mut Environment<'_>,
) -> Result {
    let format = global.format();
    let mut input = environment.take_input();
    let is_raw = matches!(&command, Command::Logs(args) | Command::Vm(VmCommand::Logs(args)) if args.raw);
    let mut screen;
    let to: &mut dyn Write = if environment.out_terminal.is_some() && !is_raw {
        screen = Screen::new(&mut *environment.out);
        &mut screen
    } else {
        &mut *environment.out
    };
    let wide = global.output() == OutputFormat::Wide;
    let out = &mut Out { to: &mut *to, terminal: environment.out_terminal, wide, now_ms: environment.now_ms };
    let result = match command {
        Command::Completions { shell } => packaging::completions(shell, out),
        Command::FindFlake { copy } => packaging::find_flake(&environment.nix, &copy, out),
        Command::Man { dir } => packaging::manual(&dir),
        Command::Context(command) => {
            context::run(global, &command, &environment.remote_access, &mut input, out)
        }
        Command::Version => version::run(out, format, target).await,
        Command::Doctor { state_dir, report } => {
            doctor::run(out, format, target, report, (environment.probe)(state_dir)).await
        }
        Command::Cluster(ClusterCommand::Join { .. }) if matches!(target, Target::Api(_)) => {
            Err(Failure::usage("`cluster join` cannot use an API token")
                .hint("run it as root on the machine that joins, with `--context local` or an SSH context"))
        }
        command => {
            // Connect first, so that a missing daemon is reported before slow work such as locking a flake.
            let channel = connect_once(target, opened).await?;
            let reporter = if global.quiet {
                Reporter::quiet(&mut *environment.err)
            } else {
                Reporter::new(
                    &mut *environment.err,
                    environment.err_terminal.filter(|terminal| terminal.can_redraw),
                )
            };
            let session = &mut Session {
                target,
                channel,
                format,
                quiet: global.quiet,
                poll_interval: environment.poll_interval,
                nix: &environment.nix,
                input,
                input_is_terminal: environment.input_is_terminal,
                can_ask: environment.input_is_terminal && environment.err_terminal.is_some(),
                out,
                out_file: environment.out_file.as_deref(),
                reporter,
                interrupt: std::mem::replace(&mut environment.interrupt, Box::pin(std::future::pending())),
            };
            Box::pin(dispatch(session, command)).await
        }
    };
    // Flush standard output even if the command failed, so that its output appears before the error message.
    let flushed = to.flush();
    result.and_then(|()| Ok(flushed?))
}

/// Runs a command that needs the daemon.
async fn dispatch(session: &mut Session<'_>, command: Command) -> Result {
    match command {
        Command::Deploy(args) => deploy::run(session, args).await,
        Command::Plan(args) => deploy::run(session, args.into()).await,
        Command::Deployment(command) => deployment::run(session, command).await,
        Command::Rollback(args) => rollback::run(session, &args).await,
        Command::Gitops(command) => gitops::run(session, command).await,
        Command::Build(command) => build::run(session, command).await,
        Command::Notification(command) => notification::run(session, command).await,
        Command::Vm(command) => vm::run(session, command).await,
        Command::Ps(args) => vm::run(session, VmCommand::List(args)).await,
        Command::Logs(args) => vm::run(session, VmCommand::Logs(args)).await,
        Command::Task(command) => task::run(session, command).await,
        Command::Volume(command) => volume::run(session, command).await,
        Command::Snapshot(command) => snapshot::run(session, command).await,
        Command::Backup(command) => backup::run(session, command).await,
        Command::Operation(command) => operation::run(session, command).await,
        Command::Secret(command) => secret::run(session, command).await,
        Command::Node(command) => node::run(session, command).await,
        Command::Cluster(command) => cluster::run(session, command).await,
        Command::Ingress(command) => ingress::run(session, command).await,
        Command::Network(NetworkCommand::Check) => network::check(session).await,
        Command::Rebalance(args) => rebalance::run(session, &args).await,
        Command::Events(args) => events::list(session, &args).await,
        Command::Watch(filter) => events::watch(session, &filter).await,
        Command::Gc(args) => gc::run(session, &args).await,
        Command::Status => status::run(session).await,
        Command::Top(args) => top::once(session, &args).await,
        Command::Ui(args) => ui::run(session, &args).await,
        Command::Tenant(TenantCommand::List) => tenant::list(session).await,
        Command::User(command) => user::run(session, command).await,
        Command::Token(command) => token::run(session, command).await,
        Command::Whoami => whoami::run(session).await,
        Command::Audit(args) => audit::run(session, args).await,
        // These commands work without a daemon, and never get here.
        Command::Context(_)
        | Command::Doctor { .. }
        | Command::Version
        | Command::Completions { .. }
        | Command::Proxy
        | Command::FindFlake { .. }
        | Command::Man { .. } => Ok(()),
    }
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
