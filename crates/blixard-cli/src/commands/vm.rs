//! `blixard vm`. A command whose name is that of a group runs on the group's replicas.

mod change;
mod delete;
mod diff;
mod explain;
pub(crate) mod guest;
mod history;
mod host_key;
pub(super) mod list;
pub(super) mod logs;
mod moves;
mod rollback;
mod show;
mod targets;

use blixard_model::VmId;
use clap::Subcommand;

use crate::args::{StaleArg, VmArg};
use crate::error::{ErrorKind, Result};
use crate::resources::group::Group;
use crate::resources::vm::{hint_similar_names, list_for_lookup};
use crate::session::Session;
use change::Action;
use delete::DeleteArgs;
use diff::DiffArgs;
use guest::GuestCommand;
use list::ListArgs;
use logs::LogsArgs;
use rollback::VmRollbackArgs;
use targets::ChangeArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum VmCommand {
    /// List VMs.
    #[command(
        visible_alias = "ls",
        after_help = "Examples:\n  blixard vm list --tenant shop --status failed\n  blixard vm list -l app=db --watch"
    )]
    List(ListArgs),
    /// Show the details of a VM. `-o json` includes its full spec.
    #[command(visible_aliases = ["status", "info"], after_help = "Example:\n  blixard vm show hello -o json")]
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
    Stop {
        #[command(flatten)]
        change: ChangeArgs,
        /// Kill the guests instead of shutting them down. Data that they have not written to disk is lost.
        #[arg(long)]
        force: bool,
    },
    /// Shut VMs down gracefully, start them again, and wait until they are healthy.
    ///
    /// The replicas of a group restart one at a time. If one does not become healthy, the rest are not restarted.
    #[command(after_help = "Example:\n  blixard vm restart shop/web")]
    Restart(ChangeArgs),
    /// Move a VM and its local volumes to another host.
    ///
    /// The volumes are copied and verified while the guest runs. A live move keeps the guest's memory, its address and
    /// its connections to other VMs. Otherwise the guest is down for a shutdown and a boot. A VM that is stopped, or does
    /// not run under QEMU, is copied while it is stopped. If the move fails, the VM stays on its host.
    #[command(
        after_help = "Examples:\n  blixard vm move shop/db --dry-run\n  blixard vm move shop/db --to n2 --live"
    )]
    Move(moves::MoveArgs),
    /// List a VM's generations with their outcome and deployment, newest first. Up to ten are kept.
    #[command(after_help = "Example:\n  blixard vm history hello")]
    History {
        #[command(flatten)]
        vm: VmArg,
    },
    /// Compare two generations of a VM: spec, packages and systemd units.
    #[command(after_help = "Examples:\n  blixard vm diff web\n  blixard vm diff shop/web 3 5")]
    Diff(DiffArgs),
    /// Return a VM or a group to an earlier generation.
    ///
    /// It needs neither the flake nor a builder. The next deployment of the flake replaces the generation again.
    #[command(
        after_help = "Examples:\n  blixard vm rollback web\n  blixard vm rollback shop/web 3\n  blixard vm rollback shop/db --with-data --confirm"
    )]
    Rollback(VmRollbackArgs),
    /// Change the number of a group's replicas, and wait until the new ones are healthy.
    ///
    /// It needs neither the flake nor a builder. The next deployment of the flake sets the number again. With 0, the
    /// first replica remains as a stopped VM.
    #[command(after_help = "Examples:\n  blixard vm scale shop/web 5\n  blixard vm scale shop/worker 0")]
    Scale(rollback::ScaleArgs),
    /// Print a VM's public SSH host key, also before its first deployment.
    ///
    /// The key depends only on the cluster and on the VM's tenant and name. The guest receives it if it sets
    /// `blixard.vm.hostKey = true`. Encrypt secrets for sops-nix or agenix to this key.
    #[command(after_help = "Example:\n  blixard vm host-key shop/db")]
    HostKey {
        #[command(flatten)]
        vm: VmArg,
    },
    /// Stop and delete VMs. Their volumes and files are kept unless `--volumes` is given.
    ///
    /// The command prints the host and the path of the files that it keeps.
    #[command(visible_alias = "rm", after_help = "Example:\n  blixard vm delete hello --volumes --confirm")]
    Delete(DeleteArgs),
    /// Print a guest's console or journal.
    ///
    /// The console includes the lines that the VM's earlier hosts still have. A marker line shows each restart and each
    /// move to another host. The journals of several VMs are merged by time.
    #[command(
        after_help = "Examples:\n  blixard vm logs -n 50 -f hello\n  blixard vm logs web --unit nginx --since 1h\n  blixard vm logs -l app=shop --journal --priority warning"
    )]
    Logs(LogsArgs),
    /// Attach to a guest's serial console. Press Ctrl-] to detach.
    ///
    /// The guest needs no agent. Without a terminal, with `-o json`, or if the VM is not running, the command follows
    /// the console read-only until interrupted.
    #[command(after_help = "Example:\n  blixard vm console hello")]
    Console {
        #[command(flatten)]
        vm: VmArg,
        /// Follow the console without sending input.
        #[arg(long)]
        read_only: bool,
    },
    #[command(flatten)]
    Guest(GuestCommand),
}

impl VmCommand {
    /// Whether the command reads one VM with `--stale`.
    const fn is_stale(&self) -> bool {
        matches!(self, Self::Show { stale, .. } | Self::Explain { stale, .. } if stale.stale)
    }

    /// The name to look up as a group if no VM has it. A rollback and the guest commands handle groups themselves.
    fn vm(&self) -> Option<&VmId> {
        match self {
            Self::List(_) | Self::Rollback(_) | Self::Scale(_) | Self::Guest(_) => None,
            Self::Show { vm, .. }
            | Self::Explain { vm, .. }
            | Self::History { vm }
            | Self::Diff(DiffArgs { vm, .. })
            | Self::Move(moves::MoveArgs { vm, .. })
            | Self::HostKey { vm }
            | Self::Console { vm, .. } => Some(&vm.vm),
            Self::Start(args) | Self::Stop { change: args, .. } | Self::Restart(args) => args.single(),
            Self::Delete(args) => args.change.single(),
            Self::Logs(args) => args.vm.as_ref(),
        }
    }
}

/// Runs a `vm` command. If its name is not that of a VM, runs it on the group with that name.
pub(super) async fn run(session: &mut Session<'_>, command: VmCommand) -> Result {
    let (failure, name) = match (run_on_vms(session, &command).await, command.vm()) {
        (Err(failure), Some(name)) if failure.kind == ErrorKind::NotFound => (failure, name.clone()),
        (result, _) => return result,
    };
    let vms = list_for_lookup(session.vms(), command.is_stale()).await;
    match Group::among(&vms, &name) {
        Some(group) => Box::pin(run_on_group(session, command, &group)).await,
        None => Err(hint_similar_names(&vms, &name, failure)),
    }
}

async fn run_on_vms(session: &mut Session<'_>, command: &VmCommand) -> Result {
    match command {
        VmCommand::List(args) if args.watch => list::watch(session, args).await,
        VmCommand::List(args) => list::run(session, args).await,
        VmCommand::Show { vm, stale } => show::run(session, &vm.vm, stale.stale).await,
        VmCommand::Explain { vm, stale } => explain::run(session, &vm.vm, stale.stale).await,
        VmCommand::Start(args) => change::run(session, args, Action::Start).await,
        VmCommand::Stop { change, force } => {
            change::run(session, change, if *force { Action::Kill } else { Action::Stop }).await
        }
        VmCommand::Restart(args) => change::run(session, args, Action::Restart).await,
        VmCommand::Move(args) => moves::run(session, args).await,
        VmCommand::History { vm } => history::run(session, &vm.vm).await,
        VmCommand::Diff(args) => diff::run(session, args).await,
        VmCommand::HostKey { vm } => host_key::run(session, &vm.vm).await,
        VmCommand::Delete(args) => delete::run(session, args).await,
        VmCommand::Logs(args) => logs::run(session, args).await,
        VmCommand::Console { vm, .. } => logs::console(session, vm.clone()).await,
        VmCommand::Rollback(args) => rollback::run(session, args).await,
        VmCommand::Scale(args) => rollback::scale(session, args).await,
        // These commands need no session, and never get here.
        VmCommand::Guest(_) => Ok(()),
    }
}

async fn run_on_group(session: &mut Session<'_>, mut command: VmCommand, group: &Group) -> Result {
    match &mut command {
        VmCommand::Show { .. } => return show::run_on_group(session, group),
        VmCommand::Move(args) => return Err(moves::needs_replica(&args.vm.vm)),
        VmCommand::History { .. } => return history::run_on_group(session, group),
        VmCommand::Explain { stale, .. } => return explain::run_on_group(session, group, stale.stale).await,
        VmCommand::Logs(args) => return logs::run_on_group(session, args, group).await,
        VmCommand::Start(args) | VmCommand::Stop { change: args, .. } | VmCommand::Restart(args) => {
            args.names_group = true;
        }
        VmCommand::Delete(args) => args.change.names_group = true,
        VmCommand::Diff(args) => use_one_replica(session, group, &mut args.vm.vm),
        VmCommand::Console { vm, .. } => use_one_replica(session, group, &mut vm.vm),
        // These commands handle groups themselves.
        VmCommand::List(_)
        | VmCommand::HostKey { .. }
        | VmCommand::Rollback(_)
        | VmCommand::Scale(_)
        | VmCommand::Guest(_) => {}
    }
    run_on_vms(session, &command).await
}

fn use_one_replica(session: &mut Session<'_>, group: &Group, name: &mut VmId) {
    if let Some((replica, line)) = group.choose() {
        session.reporter.line(line);
        *name = replica;
    }
}
