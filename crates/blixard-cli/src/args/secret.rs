//! Arguments of `blixard secret`.

use std::path::PathBuf;

use blixard_types::{SecretId, TenantName};
use clap::Subcommand;

use super::StaleArg;

#[derive(Debug, Subcommand)]
pub(crate) enum SecretCommand {
    /// Store a secret from standard input or a file.
    ///
    /// The value has at most 64 KiB and is stored byte for byte, including a final newline. If it changes, the VMs that
    /// list the secret in `blixard.vm.secrets` are restarted. The command does not wait for them.
    #[command(
        after_help = "Examples:\n  blixard secret set shop/db-password < password.txt\n  blixard secret set tls-key --from-file key.pem"
    )]
    Set {
        /// Secret name: `tenant/name`, or `name` in the tenant `default`.
        #[arg(value_name = "SECRET")]
        secret: SecretId,
        /// Read the value from this file instead of standard input, which `-` also selects.
        #[arg(long, value_name = "FILE")]
        from_file: Option<PathBuf>,
    },
    /// List secrets and the VMs that use them. Values are never shown.
    #[command(visible_alias = "ls", after_help = "Example:\n  blixard secret list --tenant shop")]
    List {
        /// Only list secrets of this tenant.
        #[arg(long, value_name = "TENANT")]
        tenant: Option<TenantName>,
        #[command(flatten)]
        stale: StaleArg,
    },
    /// Delete a secret that no VM uses.
    #[command(
        visible_alias = "rm",
        alias = "remove",
        after_help = "Example:\n  blixard secret delete shop/db-password"
    )]
    Delete {
        /// Secret name: `tenant/name`, or `name` in the tenant `default`.
        #[arg(value_name = "SECRET")]
        secret: SecretId,
    },
}
