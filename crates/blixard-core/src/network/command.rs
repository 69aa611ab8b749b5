//! The commands of the cluster network. They require state machine version 5.

use blixard_model::NodeId;
use blixard_model::network::AddressRange;
use serde::{Deserialize, Serialize};

use crate::model::NodeReport;

/// A change of the cluster network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub enum NetworkCommand {
    /// Enables the network, or moves it to another range.
    Enable { range: AddressRange },
    /// Publishes a host's end of the tunnel, and gives the host an address.
    AnnounceTunnel {
        node: NodeId,
        /// The public key: 32 bytes in base64.
        key: String,
        /// The UDP port on which the host listens.
        port: u16,
    },
    /// Replaces a node's addresses and port conflicts. Requires state machine version 10.
    Report { node: NodeId, report: NodeReport },
}
