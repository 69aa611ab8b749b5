//! The tap interfaces of VMs on a host.

use std::collections::BTreeSet;

use async_trait::async_trait;
use blixard_model::VmId;
use blixard_model::definition::{Account, Macvtap, OwnNumber};

/// The configuration of one tap interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tap {
    /// The interface name, at most 15 bytes.
    pub id: String,
    /// The account that may open the tap interface, in addition to root.
    pub account: Option<Account>,
    pub multi_queue: bool,
    /// The bridge to attach the tap interface to, if any.
    pub bridge: Option<String>,
    /// Set if the interface is a macvtap, with its MAC address.
    pub macvtap: Option<(Macvtap, String)>,
}

/// The arguments of `ip` that create a tap interface as microvm.nix's `tap-up` does: with virtio-net headers, and owned
/// by the user that opens it. No group is set, because the kernel would then require both the user and the group to
/// match.
pub fn add_tap_arguments(name: &str, account: Option<&Account>, multi_queue: bool) -> Vec<String> {
    let mut add = ["tuntap", "add", "dev", name, "mode", "tap"].map(str::to_owned).to_vec();
    if let Some(account) = account {
        // Pass a per-VM account by its numeric UID, so that `ip` need not look up the user name.
        let uid = OwnNumber::of(account).map(|number| number.uid().to_string());
        add.extend(["user".to_owned(), uid.unwrap_or_else(|| account.user.clone())]);
    }
    add.push("vnet_hdr".to_owned());
    if multi_queue {
        add.push("multi_queue".to_owned());
    }
    add
}

/// The arguments of `ip link set` that add the host's end of a guest's interface to a bridge.
///
/// A bridge without a MAC address of its own takes the lowest of its ports. Every guest's port has the same high one, so
/// that starting or stopping a guest does not outdate its neighbours' ARP caches.
pub const fn bridge_port_arguments(bridge: &str) -> [&str; 4] {
    ["address", "fe:ff:ff:ff:ff:fd", "master", bridge]
}

/// Why a network interface could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    #[error("interface {id} already exists and was not created by Blixard")]
    Foreign { id: String },
    #[error("interface {id} belongs to VM {vm}")]
    Taken { id: String, vm: VmId },
    #[error("bridge {bridge} does not exist on this host")]
    NoBridge { bridge: String },
    /// The link of a macvtap does not exist on this host, or belongs to a VM.
    #[error(
        "this host has no interface {link} of its own for the macvtap {id}; correct `macvtap.link`, or pin the VM to a host that has it"
    )]
    NoLink { id: String, link: String },
    #[error("cannot {action} the interface {id}: {reason}")]
    Refused { action: &'static str, id: String, reason: String },
    #[error("cannot list the host's interfaces: {reason}")]
    List { reason: String },
}

/// Creates and removes the interfaces of VMs. Each interface carries a marker, so that a restarted daemon recognises
/// those of its predecessor.
#[async_trait]
pub trait Networks: Send + Sync + 'static {
    /// Recreates exactly these tap interfaces for a VM that is not running. After a failure, some of them may exist.
    async fn prepare(&self, vm: VmId, taps: Vec<Tap>) -> Result<(), NetworkError>;

    /// Removes all interfaces of a VM. Succeeds if there are none.
    async fn remove(&self, vm: VmId) -> Result<(), NetworkError>;

    /// A command line that removes this tap interface without the daemon's help. The command leaves alone an interface
    /// with the same name that Blixard did not create.
    fn removal(&self, tap: &Tap) -> Vec<String>;

    /// Whether the host has an interface of this name that belongs to no VM.
    async fn has_link(&self, name: String) -> Result<bool, NetworkError>;

    /// The VMs that have network interfaces on this host.
    async fn vms(&self) -> Result<BTreeSet<VmId>, NetworkError>;
}
