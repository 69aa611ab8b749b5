//! Arguments of `blixard vm`.

use blixard_types::{TenantName, VmId};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};

use super::StaleArg;
use super::deployment::VmRollbackArgs;
use super::events::{Since, since};
use super::guest::{CopyArgs, ExecArgs, ForwardArgs, Location, SshArgs};
use super::plan::DiffArgs;
use super::selector::{Selector, SelectorArg};
use crate::output::VM_STATUSES;

#[derive(Debug, Subcommand)]
pub(crate) enum VmCommand {
    /// List VMs.
    #[command(
        visible_alias = "ls",
        after_help = "Examples:\n  blixard vm list --tenant shop --status failed\n  blixard vm list -l app=db --watch"
    )]
    List(ListArgs),
    /// Show the details of a VM. `-o json` includes its full spec.
    #[command(visible_aliases = ["status", "info"], alias = "inspect", after_help = "Example:\n  blixard vm show hello -o json")]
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
    #[command(after_help = "Examples:\n  blixard vm rollback web\n  blixard vm rollback shop/web 3")]
    Rollback(VmRollbackArgs),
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
    #[command(
        visible_alias = "rm",
        alias = "remove",
        after_help = "Example:\n  blixard vm delete hello --volumes --confirm"
    )]
    Delete(DeleteArgs),
    /// Print a guest's console, or the journal of one of its units.
    ///
    /// The output includes the lines that the VM's earlier hosts still have. A marker line shows each restart and each
    /// move to another host.
    #[command(
        after_help = "Examples:\n  blixard vm logs -n 50 -f hello\n  blixard vm logs web --unit nginx --since 1h"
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

// The commands that need the guest agent. A doc comment here would replace the help text of `vm`.
#[derive(Debug, Clone, Subcommand)]
pub(crate) enum GuestCommand {
    /// Run a command or a shell in a guest, as root.
    ///
    /// The exit code is that of the command. Without a command, the shell gets a terminal if standard input and output
    /// are terminals. Otherwise, escape sequences other than colours are removed from output that goes to a terminal.
    #[command(
        after_help = "Examples:\n  blixard vm exec web\n  blixard vm exec web -- systemctl status nginx"
    )]
    Exec(ExecArgs),
    /// Copy a file or a directory to or from a guest.
    ///
    /// Exactly one of SOURCE and TARGET is in a guest.
    #[command(
        after_help = "Examples:\n  blixard vm cp site web:/srv\n  blixard vm cp shop/db:/var/backup/dump.sql ."
    )]
    Cp(CopyArgs),
    /// Forward a local TCP port to a port in a guest, until interrupted.
    ///
    /// Listens on 127.0.0.1 and prints the address. Every user of this machine can connect to it.
    #[command(after_help = "Example:\n  blixard vm forward web 8080:80")]
    Forward(ForwardArgs),
    /// Connect to a guest's SSH server through its agent.
    ///
    /// Runs `ssh`, as root unless SSH_ARGS name another user. The guest needs an SSH server, but no network.
    #[command(after_help = "Examples:\n  blixard vm ssh web\n  blixard vm ssh web -- -l alice uptime")]
    Ssh(SshArgs),
}

impl GuestCommand {
    pub(crate) const fn vm(&self) -> Option<&VmId> {
        match self {
            Self::Exec(ExecArgs { vm, .. })
            | Self::Forward(ForwardArgs { vm, .. })
            | Self::Ssh(SshArgs { vm, .. }) => Some(&vm.vm),
            Self::Cp(args) => args.vm(),
        }
    }

    pub(crate) const fn vm_mut(&mut self) -> Option<&mut VmId> {
        match self {
            Self::Exec(ExecArgs { vm, .. })
            | Self::Forward(ForwardArgs { vm, .. })
            | Self::Ssh(SshArgs { vm, .. }) => Some(&mut vm.vm),
            Self::Cp(
                CopyArgs { source: Location::Guest { vm, .. }, .. }
                | CopyArgs { target: Location::Guest { vm, .. }, .. },
            ) => Some(vm),
            Self::Cp(_) => None,
        }
    }
}

impl VmCommand {
    /// Whether the command reads one VM with `--stale`.
    pub(crate) const fn is_stale(&self) -> bool {
        matches!(self, Self::Show { stale, .. } | Self::Explain { stale, .. } if stale.stale)
    }

    /// The VM that the command names, if it names exactly one.
    pub(crate) fn vm(&self) -> Option<&VmId> {
        match self {
            Self::List(_) => None,
            Self::Show { vm, .. }
            | Self::Explain { vm, .. }
            | Self::History { vm }
            | Self::Diff(DiffArgs { vm, .. })
            | Self::Rollback(VmRollbackArgs { vm, .. })
            | Self::HostKey { vm }
            | Self::Console { vm, .. } => Some(&vm.vm),
            Self::Start(args) | Self::Stop { change: args, .. } | Self::Restart(args) => args.single(),
            Self::Delete(args) => args.change.single(),
            Self::Logs(args) => Some(&args.vm.vm),
            Self::Guest(command) => command.vm(),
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
    /// Only list the replicas of this group.
    #[arg(long, value_name = "GROUP")]
    pub(crate) group: Option<VmId>,
    /// Only list VMs with this status.
    #[arg(long, value_name = "STATUS", value_parser = VM_STATUSES)]
    pub(crate) status: Option<String>,
    #[command(flatten)]
    pub(crate) labels: SelectorArg,
    /// Keep running, and print each VM again when it changes.
    #[arg(short, long)]
    pub(crate) watch: bool,
    #[command(flatten)]
    pub(crate) stale: StaleArg,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct VmArg {
    /// VM or group: `tenant/name`, or `name` in the tenant `default`.
    #[arg(value_name = "VM")]
    pub(crate) vm: VmId,
}

#[derive(Debug, Args)]
pub(crate) struct ChangeArgs {
    /// VMs or groups: `tenant/name`, or `name` in the tenant `default`.
    #[arg(value_name = "VM", required_unless_present = "selector", conflicts_with = "selector")]
    pub(crate) vms: Vec<VmId>,
    /// Select VMs by labels instead of names: `KEY=VALUE`, `KEY!=VALUE`, `KEY` or `!KEY`, joined by commas.
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    pub(crate) selector: Vec<Selector>,
    /// Apply the selector only to this tenant's VMs, instead of all tenants.
    #[arg(long, value_name = "TENANT", conflicts_with = "vms")]
    pub(crate) tenant: Option<TenantName>,
    /// Return immediately.
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Whether the only name has turned out to be that of a group.
    #[arg(skip)]
    pub(crate) names_group: bool,
}

impl ChangeArgs {
    /// The VM, if the command line names exactly one. The command's JSON output is then an object instead of a list.
    pub(crate) fn single(&self) -> Option<&VmId> {
        self.vms.first().filter(|_| self.vms.len() == 1 && !self.names_group)
    }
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
    /// Confirm `--volumes` or `--selector`, which otherwise only show what would be deleted.
    #[arg(short = 'y', long, visible_alias = "yes")]
    pub(crate) confirm: bool,
}

#[derive(Debug, Args)]
pub(crate) struct LogsArgs {
    #[command(flatten)]
    pub(crate) vm: VmArg,
    /// Print the guest's journal for this systemd unit, instead of the console. Requires the guest agent.
    #[arg(short, long, value_name = "UNIT", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) unit: Option<String>,
    /// Follow new output until interrupted or a task ends, even if the VM moves to another host.
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Start with the last N lines. Markers are not counted.
    #[arg(short = 'n', long, visible_alias = "tail", value_name = "N")]
    pub(crate) lines: Option<u32>,
    /// Only print lines newer than a duration (10m) or a UTC time (2026-01-31T12:00:00Z).
    #[arg(long, value_name = "TIME", value_parser = since)]
    pub(crate) since: Option<Since>,
    /// Prefix each line with its timestamp.
    #[arg(short, long)]
    pub(crate) timestamps: bool,
    /// Do not remove the guest's escape sequences. Unsafe on a terminal if the guest is not trusted.
    #[arg(long)]
    pub(crate) raw: bool,
}
