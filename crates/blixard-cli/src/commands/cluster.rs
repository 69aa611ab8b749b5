//! `blixard cluster`.

mod apply;
mod backup;
mod failover;
mod join;
mod network;
mod rotate_ca;
mod rotate_key;
mod status;
mod token;

use std::io::Write as _;

use blixard_api::v1::{InitRequest, SetPreemptionRequest, StatusRequest};
use clap::{Subcommand, ValueEnum};
use data_encoding::HEXLOWER;
use serde::Serialize;

use crate::error::Result;
use crate::resources::status::read_status;
use crate::session::{Session, call, request_id};
use apply::ApplyArgs;
use backup::BackupArgs;
use failover::FailoverCommand;
use network::ClusterNetworkCommand;
use rotate_ca::RotateCaArgs;
use rotate_key::{RotateApiKeyArgs, RotateKeyArgs};
use token::TokenCommand;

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

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Switch {
    On,
    Off,
}

pub(super) async fn run(session: &mut Session<'_>, command: ClusterCommand) -> Result {
    match command {
        ClusterCommand::Init => init(session).await,
        ClusterCommand::Token(command) => token::run(session, command).await,
        ClusterCommand::Join { token, no_wait } => join::run(session, token, no_wait).await,
        ClusterCommand::Apply(args) => apply::run(session, args).await,
        ClusterCommand::Failover(command) => failover::run(session, command).await,
        ClusterCommand::Network(command) => network::run(session, command).await,
        ClusterCommand::Backup(args) => backup::run(session, args).await,
        ClusterCommand::RotateCa(args) => rotate_ca::run(session, args).await,
        ClusterCommand::RotateKey(args) => rotate_key::cluster_key(session, args).await,
        ClusterCommand::RotateApiKey(args) => rotate_key::api_key(session, args).await,
        ClusterCommand::Status { digest } => status::run(session, digest).await,
        ClusterCommand::Preemption { to } => preemption(session, to).await,
    }
}

/// The JSON output of `blixard cluster init`.
#[derive(Debug, Serialize)]
struct Initialized {
    /// The SHA-256 fingerprint of the cluster's CA certificate, as 64 hex digits.
    authority: String,
    /// The address at which other nodes reach this node.
    address: String,
}

async fn init(session: &mut Session<'_>) -> Result {
    let response = session.cluster().init(call(InitRequest {})).await?.into_inner();
    let result = Initialized { authority: HEXLOWER.encode(&response.authority), address: response.address };
    session.print(&result, |out| {
        writeln!(out, "Other nodes can join at {}.", result.address)?;
        writeln!(out, "CA fingerprint: {}", result.authority)?;
        writeln!(out, "Create a join token with `blixard cluster token create`.")
    })
}

/// Turns preemption (evicting VMs to free capacity for others) on or off, or shows the setting if `to` is `None`.
async fn preemption(session: &mut Session<'_>, to: Option<Switch>) -> Result {
    let on = if let Some(to) = to {
        let request = SetPreemptionRequest { request_id: request_id()?, on: to == Switch::On };
        session.placement().set_preemption(call(request)).await?.into_inner().on
    } else {
        read_status(session, StatusRequest::default()).await?.preemption.unwrap_or_default()
    };
    let text = if on {
        "preemption is on: VMs with `placement.preempts` may stop VMs of lower priority"
    } else {
        "preemption is off"
    };
    session.print_line(&serde_json::json!({ "on": on }), text)
}
