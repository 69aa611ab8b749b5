//! The address range of the cluster network, and the constants that hosts and guests agree on.

use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

/// The default UDP port of the encrypted tunnel between hosts.
pub const TUNNEL_PORT: u16 = 7441;
/// The port of a host's DNS server. Queries to port 53 of the gateway are redirected to it.
pub const DNS_PORT: u16 = 7453;
/// The MTU of a guest's interface: 1500 minus the overhead of the tunnel over IPv6.
pub const GUEST_MTU: u32 = 1420;
/// The tap that a runner opens in its own network namespace.
pub const GUEST_TAP: &str = "guest0";

/// The IPv4 range from which VMs and hosts get their addresses, such as `10.213.0.0/16`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct AddressRange(Ipv4Net);

/// A string that is not a valid [`AddressRange`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a valid address range: {problem}")]
pub struct AddressRangeError {
    text: String,
    problem: String,
}

impl AddressRange {
    /// The range of a new cluster.
    pub const DEFAULT: Self = Self(Ipv4Net::new_assert(Ipv4Addr::new(10, 213, 0, 0), 16));

    /// The range as a network.
    pub const fn net(self) -> Ipv4Net {
        self.0
    }

    /// The gateway and DNS server of every guest: the first host address of the range.
    pub fn gateway(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.0.network().to_bits() + 1)
    }

    /// Whether the address is in the range.
    pub fn contains(self, address: Ipv4Addr) -> bool {
        self.0.contains(&address)
    }

    /// Whether the range and `other` have an address in common.
    pub fn overlaps(self, other: Ipv4Net) -> bool {
        self.contains(other.network()) || other.contains(&self.0.network())
    }

    /// Number of addresses for VMs and hosts: all except the network, gateway and broadcast addresses.
    pub fn capacity(self) -> u32 {
        self.0.hostmask().to_bits() - 2
    }
}

impl FromStr for AddressRange {
    type Err = AddressRangeError;

    fn from_str(text: &str) -> Result<Self, AddressRangeError> {
        let invalid =
            |problem: &str| AddressRangeError { text: text.to_owned(), problem: problem.to_owned() };
        let net: Ipv4Net =
            text.parse().map_err(|_| invalid("expected an IPv4 range such as 10.213.0.0/16"))?;
        if !(8..=24).contains(&net.prefix_len()) {
            return Err(invalid("the prefix length must be 8 to 24"));
        }
        if net != net.trunc() {
            return Err(invalid(&format!("it has host bits set; use {}", net.trunc())));
        }
        let link_local = Ipv4Net::new_assert(Ipv4Addr::new(169, 254, 0, 0), 16);
        if matches!(net.network().octets(), [0 | 127 | 224..=255, ..]) || Self(net).overlaps(link_local) {
            return Err(invalid("it contains loopback, link-local, multicast or reserved addresses"));
        }
        Ok(Self(net))
    }
}

impl TryFrom<String> for AddressRange {
    type Error = AddressRangeError;

    fn try_from(text: String) -> Result<Self, AddressRangeError> {
        text.parse()
    }
}

impl From<AddressRange> for String {
    fn from(range: AddressRange) -> Self {
        range.to_string()
    }
}

impl fmt::Display for AddressRange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_range_round_trips_as_text() {
        let range = AddressRange::DEFAULT;
        assert_eq!(serde_json::to_string(&range).unwrap(), r#""10.213.0.0/16""#);
        assert_eq!(serde_json::from_str::<AddressRange>(r#""10.213.0.0/16""#).unwrap(), range);
        assert_eq!((range.gateway(), range.capacity()), (Ipv4Addr::new(10, 213, 0, 1), 65_533));
    }

    #[test]
    fn range_overlaps_smaller_and_larger_networks() {
        let overlaps = |net: &str| AddressRange::DEFAULT.overlaps(net.parse().unwrap());
        assert!(overlaps("10.0.0.0/8") && overlaps("10.213.7.0/24") && overlaps("10.213.255.255/32"));
        assert!(!overlaps("10.212.0.0/16") && !overlaps("10.214.0.0/15"));
    }

    #[test]
    fn unusable_range_is_rejected() {
        for (text, problem) in [
            ("10.0.0.0", "expected an IPv4 range"),
            ("fd00::/16", "expected an IPv4 range"),
            ("10.0.0.0/7", "8 to 24"),
            ("10.0.0.0/25", "8 to 24"),
            ("10.1.2.3/16", "use 10.1.0.0/16"),
            ("0.1.0.0/16", "reserved"),
            ("127.1.0.0/16", "loopback"),
            ("169.0.0.0/8", "link-local"),
            ("239.0.0.0/24", "multicast"),
        ] {
            let error = text.parse::<AddressRange>().unwrap_err().to_string();
            assert!(error.contains(problem), "{error}");
        }
    }
}
