//! The values of `network.egress`, `network.mode` and a port's `protocol`.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Subnet;

/// The machines outside the cluster network to which a VM may connect. A larger value allows more.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Egress {
    /// No machine. The VM also cannot resolve names outside the cluster.
    None,
    /// Machines with public addresses.
    Internet,
    /// Every machine that the host reaches.
    #[default]
    All,
}

impl Egress {
    /// The IPv4 ranges that `internet` excludes: those for private, shared, local and special use (RFC 6890).
    pub const PRIVATE: [&str; 10] = [
        "0.0.0.0/8",
        "10.0.0.0/8",
        "100.64.0.0/10",
        "127.0.0.0/8",
        "169.254.0.0/16",
        "172.16.0.0/12",
        "192.0.0.0/24",
        "192.168.0.0/16",
        "198.18.0.0/15",
        "224.0.0.0/3",
    ];

    /// Whether there is no limit.
    pub fn is_all(&self) -> bool {
        *self == Self::All
    }

    /// Whether a VM may reach every address of the range.
    pub fn covers(self, subnet: Subnet) -> bool {
        let mut private = Self::PRIVATE.iter().filter_map(|text| text.parse::<Subnet>().ok());
        self.is_all()
            || self == Self::Internet
                && subnet.is_ipv4()
                && !private.any(|range| range.contains(subnet) || subnet.contains(range))
    }
}

impl fmt::Display for Egress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::None => "none",
            Self::Internet => "internet",
            Self::All => "all",
        })
    }
}

/// The network that a VM is connected to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum NetworkMode {
    /// The VM gets an address and a DNS name from the cluster, and keeps them on every host.
    #[default]
    Cluster,
    /// The VM is on its host's physical LAN, with a stable MAC address.
    Lan,
    /// The VM has no network.
    None,
}

/// A transport protocol.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum Protocol {
    /// The Transmission Control Protocol.
    #[default]
    Tcp,
    /// The User Datagram Protocol.
    Udp,
}

impl fmt::Display for Protocol {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
        })
    }
}
