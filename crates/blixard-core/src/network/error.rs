//! Why a command for the cluster network is rejected.

use blixard_model::definition::Protocol;
use blixard_model::network::AddressRange;
use blixard_model::{NodeId, VmId};
use serde::{Deserialize, Serialize};

/// Why the state machine rejects a command that affects the cluster network.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "network")]
pub enum NetworkRejection {
    #[error("the cluster network needs state machine version 5")]
    Unsupported,
    #[error("the cluster network is disabled")]
    Disabled,
    #[error(
        "VM {vm} has a published port or a health check with `port`, but the cluster network is disabled"
    )]
    NeedsAddress { vm: VmId },
    #[error("the range {range} has {} addresses, but the VMs and hosts need {needed}", .range.capacity())]
    RangeFull { range: AddressRange, needed: usize },
    /// A guest gets its address at boot, so the address cannot change while the VM is placed.
    #[error("cannot change the range {range}: VM {vm} is running with an address in it")]
    RangeInUse { range: AddressRange, vm: VmId },
    #[error("VM {vm} cannot publish port {port}/{protocol}: the hosts use it for SSH or for Blixard itself")]
    ReservedPort { vm: VmId, protocol: Protocol, port: u16 },
    #[error(
        "the tunnel of node {node} is invalid: expected a key of 32 bytes in base64, and a port other than 0"
    )]
    InvalidTunnel { node: NodeId },
    #[error("the tunnel key of node {node} is already used by node {other}")]
    KeyTaken { node: NodeId, other: NodeId },
    #[error(
        "the network report of node {node} is too large, or the cluster is below state machine version 10"
    )]
    InvalidReport { node: NodeId },
}
