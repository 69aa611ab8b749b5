//! Arguments of `blixard cluster backup`.

use std::path::PathBuf;

use clap::Args;

const EXAMPLES: &str = "\
Examples:
  blixard cluster backup /root/blixard.backup
  blixard cluster backup /mnt/blixard.backup.age --recipient age1...";

/// Write a backup of the running cluster to a file.
///
/// The backup contains the cluster's state and its CA key, but no closures and no volumes. Run this command as root on
/// a server, or as an admin of the policy. Restore the backup with `blixardd recover --from FILE`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct BackupArgs {
    /// File to write, with mode 0600. An existing file is replaced atomically. `-` is standard output.
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Encrypt the backup to this age public key. Can be repeated.
    #[arg(long = "recipient", value_name = "KEY")]
    pub(crate) recipients: Vec<String>,
}
