//! Arguments of `blixard cluster rotate-ca`.

use std::time::Duration;

use clap::Args;

use super::duration::duration;

/// Replace the cluster's certificate authority.
///
/// Run this as root on a server after a server was removed, or a server's disk or a backup was lost. Every node gets a
/// new key and certificate, and then rejects the old certificate authority. VMs keep running. All join tokens are
/// revoked, and earlier backups no longer match the cluster.
///
/// Every node must take part. The rotation continues if this command is interrupted; run it again to see the progress.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  blixard cluster rotate-ca\n  blixard cluster rotate-ca --timeout 10m")]
pub(crate) struct RotateCaArgs {
    /// Abandon an unfinished rotation, and start again with another new certificate authority.
    #[arg(long)]
    pub(crate) restart: bool,
    /// How long to wait for the rotation to finish.
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "2m")]
    pub(crate) timeout: Duration,
    /// Return immediately.
    #[arg(long, conflicts_with = "timeout")]
    pub(crate) no_wait: bool,
}
