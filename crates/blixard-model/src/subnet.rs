//! Ranges of addresses that users write.

use std::borrow::Cow;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

/// An IPv4 or IPv6 range such as `192.168.0.0/16`. A single address may omit the prefix length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Subnet(IpNet);

/// A string that is not a valid [`Subnet`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a valid address range: {problem}")]
pub struct SubnetError {
    text: String,
    problem: String,
}

impl Subnet {
    /// Whether every address of `other` is in this range.
    pub fn contains(self, other: Self) -> bool {
        self.0.contains(&other.0)
    }

    /// Whether the range has only one address.
    pub fn is_single(self) -> bool {
        self.0.prefix_len() == self.0.max_prefix_len()
    }

    /// Whether this is an IPv4 range.
    pub const fn is_ipv4(self) -> bool {
        matches!(self.0, IpNet::V4(_))
    }
}

impl FromStr for Subnet {
    type Err = SubnetError;

    fn from_str(text: &str) -> Result<Self, SubnetError> {
        let invalid = |problem: String| SubnetError { text: text.chars().take(64).collect(), problem };
        let net = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
        let net =
            net.map_err(|_| invalid("expected an address, or a range such as 192.168.0.0/16".to_owned()))?;
        if net == net.trunc() {
            Ok(Self(net))
        } else {
            Err(invalid(format!("it has host bits set; use {}", net.trunc())))
        }
    }
}

impl TryFrom<String> for Subnet {
    type Error = SubnetError;

    fn try_from(text: String) -> Result<Self, SubnetError> {
        text.parse()
    }
}

impl From<Subnet> for String {
    fn from(subnet: Subnet) -> Self {
        subnet.to_string()
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

impl JsonSchema for Subnet {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Subnet".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_ranges_are_parsed() {
        let parse = |text: &str| text.parse::<Subnet>().map(String::from).map_err(|error| error.problem);
        assert_eq!(parse("192.0.2.1").unwrap(), "192.0.2.1/32");
        assert_eq!(parse("FD00::/8").unwrap(), "fd00::/8");
        assert_eq!(parse("10.1.2.3/8").unwrap_err(), "it has host bits set; use 10.0.0.0/8");
        assert!(["", "lan", "10.0.0.0/33", "10.0.0.0/8 }"].iter().all(|text| parse(text).is_err()));
    }
}
