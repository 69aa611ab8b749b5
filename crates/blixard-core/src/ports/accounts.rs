//! Dedicated user accounts for the VMs on a host.

use async_trait::async_trait;
use blixard_model::VmId;
use blixard_model::definition::Account;

/// Why a VM could not get a dedicated Unix account.
#[derive(Debug, thiserror::Error)]
pub enum AccountError {
    /// The host cannot look up the VM's Unix account, so systemd could not start a unit with it.
    #[error(
        "this host cannot resolve VM accounts ({reason}): install libnss-systemd, and add `systemd` to \
         `passwd:` and `group:` in /etc/nsswitch.conf"
    )]
    NotFound { reason: String },
    #[error("no free VM account: each one owns a directory under {vms_dir}")]
    AllTaken { vms_dir: String },
    #[error("cannot {action} {path} while setting up a VM's account")]
    Disk {
        action: &'static str,
        path: String,
        #[source]
        cause: std::io::Error,
    },
}

/// Gives each VM a user and a group that no other VM on this host has.
///
/// Ownership of the VM's directory is the record of the allocation. The account stays the same while the directory
/// exists, and is free once it is gone.
#[async_trait]
pub trait Accounts: Send + Sync + 'static {
    /// Returns a VM's Unix account and registers it with the host's user database. Afterwards the VM's directory
    /// exists, and the account owns it recursively. The VM must not be running.
    async fn open(&self, vm: VmId) -> Result<Account, AccountError>;

    /// Unregisters the account of a VM that is not running. Succeeds if there is none.
    async fn close(&self, vm: VmId) -> Result<(), AccountError>;
}
