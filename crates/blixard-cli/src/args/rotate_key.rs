//! Arguments of `blixard cluster rotate-key` and `blixard cluster rotate-api-key`.

use std::time::Duration;

use clap::Args;

use super::duration::duration;

/// Replace the cluster key, and re-encrypt all secrets.
///
/// Run this as root on a server after `cluster rotate-ca`. No VM restarts, SSH host keys stay the same, and API tokens
/// stay valid. The holder of the old key may know the current values, so set new ones afterwards.
///
/// The re-encryption continues if this command is interrupted. Each run creates another key.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  blixard cluster rotate-key\n  blixard cluster rotate-key --no-wait")]
pub(crate) struct RotateKeyArgs {
    /// How long to wait for the secrets to be re-encrypted.
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "2m")]
    pub(crate) timeout: Duration,
    /// Return immediately.
    #[arg(long, conflicts_with = "timeout")]
    pub(crate) no_wait: bool,
}

/// Replace the API's TLS key, and revoke all API tokens.
///
/// Run this as root on a server after `cluster rotate-ca`. Every token pins the old key, so each user needs a new token,
/// and other gRPC clients need the new `api.crt`. Without `--confirm`, this only lists the tokens.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  blixard cluster rotate-api-key\n  blixard cluster rotate-api-key --confirm"
)]
pub(crate) struct RotateApiKeyArgs {
    /// Rotate the key and revoke the tokens.
    #[arg(long)]
    pub(crate) confirm: bool,
}
