//! The tap interfaces of VMs on a host.

use std::collections::BTreeSet;

use blixard_types::VmId;
use blixard_types::spec::Account;

use super::BoxFuture;

/// The configuration of one tap interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tap {
    /// The interface name, at most 15 bytes.
    pub id: String,
    /// The account that may open the tap interface, in addition to root.
    pub account: Option<Account>,
    /// Whether the tap interface has multiple queues.
    pub multi_queue: bool,
    /// The bridge to attach the tap interface to, if any.
    pub bridge: Option<String>,
}

/// Why a network interface could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// An interface with that name exists, and Blixard did not create it.
    #[error("interface {id} already exists and was not created by Blixard")]
    Foreign { id: String },
    /// The network interface belongs to another VM.
    #[error("interface {id} belongs to VM {vm}")]
    Taken { id: String, vm: VmId },
    /// The network bridge does not exist on this host.
    #[error("bridge {bridge} does not exist on this host")]
    NoBridge { bridge: String },
    /// An operation on the interface failed.
    #[error("cannot {action} the interface {id}: {reason}")]
    Refused { action: &'static str, id: String, reason: String },
    /// The host's interfaces could not be listed.
    #[error("cannot list the host's interfaces: {reason}")]
    List { reason: String },
}

/// Creates and removes the interfaces of VMs. Each interface carries a marker, so that a restarted daemon recognises
/// those of its predecessor.
pub trait Networks: Send + Sync + 'static {
    /// Recreates exactly these tap interfaces for a VM that is not running. After a failure, some of them may exist.
    fn prepare(&self, vm: VmId, taps: Vec<Tap>) -> BoxFuture<'_, Result<(), NetworkError>>;

    /// Removes all interfaces of a VM. Succeeds if there are none.
    fn remove(&self, vm: VmId) -> BoxFuture<'_, Result<(), NetworkError>>;

    /// A command line that removes this tap interface without the daemon's help. The command leaves alone an interface
    /// with the same name that Blixard did not create.
    fn removal(&self, tap: &Tap) -> Vec<String>;

    /// The VMs that have network interfaces on this host.
    fn vms(&self) -> BoxFuture<'_, Result<BTreeSet<VmId>, NetworkError>>;
}
