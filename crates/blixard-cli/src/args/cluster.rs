//! Arguments of `blixard cluster` and `blixard rebalance`.

use std::time::Duration;

use blixard_types::NodeName;
use clap::{Args, Subcommand, ValueEnum};

use super::access::ApplyArgs;
use super::backup::BackupArgs;
use super::duration::duration;
use super::failover::FailoverCommand;
use super::network::ClusterNetworkCommand;
use super::rotate_ca::RotateCaArgs;
use super::rotate_key::{RotateApiKeyArgs, RotateKeyArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Create the cluster's certificate authority, so that other nodes can join.
    ///
    /// Requires `cluster.listen` in the daemon's configuration. Running VMs are not affected. The command is
    /// idempotent.
    #[command(after_help = "Example:\n  blixard cluster init")]
    Init,
    /// Join this machine to an existing cluster.
    ///
    /// Run this as root on a machine whose daemon has no VMs or volumes. The daemon restarts as a member of the token's
    /// cluster. If the join is rejected, the daemon keeps running as before.
    #[command(
        after_help = "Examples:\n  blixard cluster join blixard1.…\n  blixard cluster join - < token.txt"
    )]
    Join {
        /// A token from `cluster token create`, or `-` to read it from standard input.
        #[arg(value_name = "TOKEN")]
        token: String,
        /// Return as soon as the cluster has admitted the node.
        #[arg(long)]
        no_wait: bool,
    },
    /// Apply the users, roles and quotas that a flake declares as `blixard.cluster`.
    ///
    /// Evaluates the output on this machine, replaces the cluster's policy, and prints the changes. Removing a user
    /// revokes their tokens. This command needs the role `admin`.
    #[command(
        after_help = "Examples:\n  blixard cluster apply --dry-run\n  blixard cluster apply github:owner/infra"
    )]
    Apply(ApplyArgs),
    /// Manage join tokens.
    #[command(subcommand)]
    Token(TokenCommand),
    #[command(subcommand)]
    Failover(FailoverCommand),
    #[command(subcommand)]
    Network(ClusterNetworkCommand),
    Backup(BackupArgs),
    RotateCa(RotateCaArgs),
    RotateKey(RotateKeyArgs),
    RotateApiKey(RotateApiKeyArgs),
    /// Show or set whether VMs may preempt VMs of lower priority.
    ///
    /// Preemption is off by default. When it is on, a VM with `placement.preempts` that fits on no host stops VMs of
    /// lower priority. Those are rescheduled, or stay pending until there is capacity.
    #[command(after_help = "Example:\n  blixard cluster preemption on")]
    Preemption {
        /// New setting. Omit it to show the current one.
        #[arg(value_enum, value_name = "on|off")]
        to: Option<Switch>,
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
    /// machine, run `blixard cluster join TOKEN`, or save the token in the file that `cluster.join_file` names.
    #[command(after_help = "Example:\n  blixard cluster token create --ttl 10m --role server")]
    Create {
        /// Time until the token expires, such as 10m, 1h30m or 7d.
        #[arg(long, value_name = "TIME", default_value = "1h", value_parser = duration)]
        ttl: Duration,
        /// Role that the new node may take. May be repeated. By default, all roles are allowed.
        #[arg(long = "role", value_name = "ROLE", value_enum)]
        roles: Vec<RoleArg>,
        /// Admit only a machine with this node name. Required for a name that the policy uses, and for `blixardd rejoin`.
        #[arg(long, value_name = "NAME")]
        node: Option<NodeName>,
    },
    /// List join tokens. Their secrets are not stored, and cannot be shown.
    #[command(visible_alias = "ls", after_help = "Example:\n  blixard cluster token list")]
    List,
    /// Revoke a join token. A node that has already joined with it stays a member.
    #[command(visible_alias = "rm", after_help = "Example:\n  blixard cluster token revoke 3f9a0c1b22de")]
    Revoke {
        /// The token's ID from `cluster token list`, or the token itself.
        #[arg(value_name = "TOKEN")]
        token: String,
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
