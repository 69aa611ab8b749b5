//! Arguments of `blixard token`, `blixard tenant`, `blixard audit` and `blixard cluster apply`.

use std::time::Duration;

use blixard_types::{NodeAddress, TenantName};
use clap::{Args, Subcommand};

use super::duration::duration;
use super::events::{Since, since};

const CREATE_HELP: &str = "\
Examples:
  blixard token create ci --note 'deploy job' > ci.token
  blixard token create alice --expires 7d --address blixard.example.org:7443";

#[derive(Debug, Subcommand)]
pub(crate) enum ApiTokenCommand {
    /// Create and print an API token for a user.
    ///
    /// The token contains the servers' addresses and the hash of their key, so a client needs nothing else. It is shown
    /// only once. This command needs the role `admin`, and `api.listen` or `web.listen` in the daemon's configuration.
    #[command(after_help = CREATE_HELP)]
    Create(CreateTokenArgs),
    /// List your API tokens, or all of them if you are an admin.
    #[command(visible_alias = "ls", after_help = "Example:\n  blixard token list")]
    List,
    /// Revoke an API token, and end the calls that use it.
    #[command(visible_alias = "rm", after_help = "Example:\n  blixard token revoke 3f9a0c1b22de")]
    Revoke {
        /// The token's ID from `token list`.
        #[arg(value_name = "ID")]
        id: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CreateTokenArgs {
    /// A user of `blixard.cluster.users`, or the built-in user `admin`.
    #[arg(value_name = "USER")]
    pub(crate) user: String,
    /// Time until the token expires, such as 12h or 30d.
    #[arg(long, value_name = "TIME", default_value = "90d", value_parser = duration)]
    pub(crate) expires: Duration,
    /// Text that `token list` shows.
    #[arg(long, value_name = "TEXT")]
    pub(crate) note: Option<String>,
    /// Address at which clients reach a server. May be repeated. By default, the addresses of all servers are used.
    #[arg(long = "address", value_name = "HOST:PORT")]
    pub(crate) addresses: Vec<NodeAddress>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum TenantCommand {
    /// List your tenants, with their use and their quotas.
    ///
    /// Stopped VMs count too, and so do the volumes of deleted VMs.
    #[command(visible_alias = "ls", after_help = "Example:\n  blixard tenant list")]
    List,
}

#[derive(Debug, Args)]
pub(crate) struct AuditArgs {
    /// Show calls newer than a duration (1h) or a UTC time (2026-01-31T12:00:00Z).
    #[arg(long, value_name = "TIME", value_parser = since)]
    pub(crate) since: Option<Since>,
    /// Only show calls of this user.
    #[arg(long, value_name = "USER")]
    pub(crate) user: Option<String>,
    /// Only show calls on objects of this tenant.
    #[arg(long, value_name = "TENANT")]
    pub(crate) tenant: Option<TenantName>,
    /// Show at most the newest N calls, up to 10000.
    #[arg(short = 'n', long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) limit: u32,
}

#[derive(Debug, Args)]
pub(crate) struct ApplyArgs {
    /// Flake reference, without `#`.
    #[arg(value_name = "FLAKEREF", default_value = ".", value_parser = whole_flake)]
    pub(crate) flake: String,
    /// Show the changes, without applying them.
    #[arg(long)]
    pub(crate) dry_run: bool,
}

fn whole_flake(text: &str) -> Result<String, &'static str> {
    if text.is_empty() || text.starts_with('-') || text.contains('#') {
        return Err(
            "expected a flake reference without `#`; the policy is always its output `blixard.cluster`",
        );
    }
    Ok(text.to_owned())
}
