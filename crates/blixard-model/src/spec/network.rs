//! The spec keys `network` and `ports`.

use std::collections::BTreeSet;
use std::fmt;

use schemars::JsonSchema;
use serde::de::{Error, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::parse::{duplicate, is_file_name, range, rule_broken};
use super::{Check, InterfaceKind, SUBNETS_MAX, Spec, SpecError};
use blixard_types::{Subnet, TenantName};

/// The network that Blixard gives a VM.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Network {
    /// The network that the VM is connected to.
    #[serde(default)]
    pub mode: NetworkMode,
    /// The other tenants whose VMs may connect to this VM.
    #[serde(default)]
    pub allow_from: BTreeSet<TenantName>,
    /// Whether the VM's runner opens its tap with multiple queues.
    #[serde(default)]
    pub multi_queue: bool,
    /// The machines outside the cluster network to which the VM may connect.
    #[serde(default, skip_serializing_if = "Egress::is_all")]
    #[schemars(extend("default" = "all"))]
    pub egress: Egress,
    /// Addresses and ranges that the VM may reach although `egress` excludes them, such as `192.168.1.10`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub allow_to: BTreeSet<Subnet>,
}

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
    #[must_use]
    pub fn is_all(&self) -> bool {
        *self == Self::All
    }

    /// Whether a VM may reach every address of the range.
    #[must_use]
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

/// A port on which a guest listens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Port {
    /// The port in the guest.
    #[serde(deserialize_with = "port_number")]
    #[schemars(range(min = 1))]
    pub port: u16,
    /// The port on every host that forwards to the guest while the VM is healthy.
    #[serde(default, deserialize_with = "optional_port_number")]
    #[schemars(range(min = 1))]
    pub publish: Option<u16>,
    /// The transport protocol of the port.
    #[serde(default)]
    pub protocol: Protocol,
}

/// A port number as written in a spec. Its error names the valid range instead of a Rust type.
#[derive(Deserialize)]
pub(super) struct PortNumber(#[serde(deserialize_with = "port_number")] pub(super) u16);

struct PortVisitor;

impl Visitor<'_> for PortVisitor {
    type Value = u16;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a port number from 1 to 65535")
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<u16, E> {
        let port = u16::try_from(number).ok().filter(|port| *port != 0);
        port.ok_or_else(|| E::invalid_value(Unexpected::Unsigned(number), &self))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<u16, E> {
        let number = number.try_into().map_err(|_| E::invalid_value(Unexpected::Signed(number), &self))?;
        self.visit_u64(number)
    }
}

/// Reads a port number.
pub fn port_number<'de, D: Deserializer<'de>>(from: D) -> Result<u16, D::Error> {
    from.deserialize_u16(PortVisitor)
}

/// Reads a port number or null.
pub fn optional_port_number<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u16>, D::Error> {
    Ok(Option::<PortNumber>::deserialize(from)?.map(|port| port.0))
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

/// How the names of the links begin that Blixard creates for a VM.
const OWN_LINKS: [&str; 4] = ["guest0", "outer", "lan-", "bx"];
pub(super) const NEEDS_CLUSTER: &str = "this needs `network.mode = \"cluster\"`";

impl Spec {
    /// The VM's network mode, or `None` if the spec has no `network` key.
    #[must_use]
    pub fn network_mode(&self) -> Option<NetworkMode> {
        self.network.as_ref().map(|network| network.mode)
    }

    /// Whether the VM gets an address while the cluster network is enabled.
    #[must_use]
    pub fn uses_cluster_network(&self) -> bool {
        self.network_mode() == Some(NetworkMode::Cluster)
    }

    /// The VM's own taps and macvtaps.
    pub fn host_interfaces(&self) -> impl Iterator<Item = &super::Interface> {
        self.interfaces.iter().filter(|interface| interface.kind != InterfaceKind::User)
    }

    /// The names of the VM's own taps, whose packets can pass through the host.
    pub fn own_taps(&self) -> impl Iterator<Item = &str> {
        let taps = self.interfaces.iter().filter(|interface| interface.kind == InterfaceKind::Tap);
        taps.map(|interface| interface.id.as_str())
    }

    /// Whether Blixard puts the VM on one of its host's LANs.
    #[must_use]
    pub fn is_on_lan(&self) -> bool {
        self.network_mode() == Some(NetworkMode::Lan) || self.lans().next().is_some()
    }

    /// Whether the hypervisor opens connections on behalf of the guest.
    #[must_use]
    pub fn has_user_interface(&self) -> bool {
        self.interfaces.iter().any(|interface| interface.kind == InterfaceKind::User)
    }

    /// The VM's outbound limit. It does not apply where the guest is on a LAN with an address of its own.
    #[must_use]
    pub fn egress(&self) -> Egress {
        self.network.as_ref().map_or(Egress::All, |network| network.egress)
    }

    /// Whether the spec has a key that was added together with the cluster network, and that older nodes reject.
    #[must_use]
    pub fn has_network_keys(&self) -> bool {
        self.network.is_some() || !self.ports.is_empty()
    }

    /// Whether the VM has a published port or a health check that cannot work without an address from the cluster.
    #[must_use]
    pub fn needs_address(&self) -> bool {
        self.ports.values().any(|port| port.publish.is_some())
            || self.health.checks.iter().any(|check| check.own_port().is_some())
    }

    pub(super) fn check_network(&self) -> Result<(), SpecError> {
        self.check_network_mode()?;
        self.check_ports()?;
        let mut ports = self.health.checks.iter().map(Check::own_port).enumerate();
        match ports.find_map(|(at, port)| Some((at, port?))) {
            Some((at, port)) if !self.uses_cluster_network() => {
                rule_broken(format!("health.checks[{at}].port"), &port, NEEDS_CLUSTER)
            }
            _ => Ok(()),
        }
    }

    fn check_network_mode(&self) -> Result<(), SpecError> {
        let Some(network) = &self.network else { return Ok(()) };
        if let Some(tenant) = network.allow_from.first().filter(|_| !self.uses_cluster_network()) {
            return rule_broken("network.allowFrom".to_owned(), tenant, NEEDS_CLUSTER);
        }
        range("network.allowTo", network.allow_to.len() as u64, 0..=SUBNETS_MAX as u64)?;
        if let Some(subnet) = network
            .allow_to
            .iter()
            .find(|subnet| network.egress.is_all() || !subnet.is_ipv4() && !self.has_ipv6())
        {
            let rule = if network.egress.is_all() {
                "this needs `network.egress = \"internet\"` or `\"none\"`"
            } else {
                "this needs `network.ipv6`"
            };
            return rule_broken("network.allowTo".to_owned(), subnet, rule);
        }
        let mode = match network.mode {
            NetworkMode::Cluster => "cluster",
            NetworkMode::Lan => "lan",
            NetworkMode::None => return Ok(()),
        };
        let rule = if self.identity.is_none() {
            "this needs the identity disk: set `blixard.vm.identity.enable = true`"
        } else if self
            .host_interfaces()
            .any(|interface| OWN_LINKS.iter().any(|prefix| interface.id.starts_with(prefix)))
        {
            "the `id` of an interface must not begin with `guest0`, `outer`, `lan-` or `bx`"
        } else {
            return Ok(());
        };
        rule_broken("network.mode".to_owned(), &mode, rule)
    }

    fn check_ports(&self) -> Result<(), SpecError> {
        let mut published = BTreeSet::new();
        for (name, port) in &self.ports {
            if !is_file_name(name) {
                let rule = "a port's name has letters, digits, `-`, `_` or `.`";
                return rule_broken("ports".to_owned(), name, rule);
            }
            if !self.uses_cluster_network() {
                return rule_broken("ports".to_owned(), name, NEEDS_CLUSTER);
            }
            range(&format!("ports.{name}.port"), port.port.into(), 1..=65_535)?;
            let Some(publish) = port.publish else { continue };
            let key = format!("ports.{name}.publish");
            range(&key, publish.into(), 1..=65_535)?;
            if !published.insert((port.protocol, publish)) {
                return duplicate(key, &format!("{publish}/{}", port.protocol));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parse(extra: &Value) -> Result<Spec, SpecError> {
        let resources = json!({ "vcpus": 1, "memoryMib": 64 });
        let mut spec = json!({ "schema": 1, "resources": resources, "identity": {}, "network": {} });
        spec.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        Spec::from_json(&spec)
    }

    fn checked(check: &Value) -> Value {
        json!({ "health": { "checks": [check] } })
    }

    #[test]
    fn unset_network_keys_are_omitted() {
        let json = Spec::minimal(1, 64).to_canonical_json().unwrap();
        assert!(!json.contains("network") && !json.contains("ports"), "{json}");
    }

    #[test]
    fn port_check_survives_canonical_json() {
        let spec = parse(&checked(&json!({ "kind": "http", "port": 80, "path": "/" }))).unwrap();
        assert!(spec.needs_address());
        let canonical = serde_json::from_str(&spec.to_canonical_json().unwrap()).unwrap();
        assert_eq!(Spec::from_json(&canonical).unwrap(), spec);
    }

    #[test]
    fn only_port_check_takes_own_address() {
        let tcp = |address: &str| Check::Tcp { address: address.to_owned() };
        let guest_ip = "10.213.0.2".parse().unwrap();
        assert_eq!(tcp(":80").at(guest_ip), tcp("10.213.0.2:80"));
        assert_eq!(tcp("[::1]:80").at(guest_ip), tcp("[::1]:80"));
    }

    #[test]
    fn mode_none_needs_no_identity() {
        parse(&json!({ "identity": null, "network": { "mode": "none" } })).unwrap();
    }

    #[test]
    fn one_number_is_published_for_both_protocols() {
        let port = |protocol| json!({ "port": 53, "publish": 53, "protocol": protocol });
        let spec = parse(&json!({ "ports": { "a": port("tcp"), "b": port("udp") } })).unwrap();
        assert_eq!(spec.claims().len(), 2);
    }

    #[test]
    fn invalid_port_number_names_valid_range() {
        for number in [json!(70_000), json!(0), json!(-1), json!(80.5), json!("80")] {
            for extra in [
                json!({ "ports": { "http": { "port": number } } }),
                json!({ "ports": { "http": { "port": 80, "publish": number } } }),
                checked(&json!({ "kind": "tcp", "port": number })),
                checked(&json!({ "kind": "http", "port": number, "path": "/" })),
            ] {
                let error = parse(&extra).unwrap_err().to_string();
                assert!(error.contains("expected a port number from 1 to 65535"), "{extra}: {error}");
            }
        }
        parse(&json!({ "ports": { "http": { "port": 65_535, "publish": null } } })).unwrap();
    }

    #[test]
    fn invalid_network_setting_names_its_key() {
        let (web, lan) = (json!({ "port": 80, "publish": 8080 }), json!({ "mode": "lan" }));
        let tap = json!({ "kind": "tap", "id": "guest0", "mac": "02:00:00:00:00:01" });
        let port_check = json!({ "checks": [{ "kind": "tcp", "port": 80 }] });
        for (extra, key) in [
            (json!({ "identity": null }), "network.mode"),
            (json!({ "interfaces": [tap] }), "network.mode"),
            (json!({ "network": { "mode": "lan", "allowFrom": ["shop"] } }), "network.allowFrom"),
            (json!({ "network": lan, "placement": { "onPartition": "replace" } }), "placement.onPartition"),
            (json!({ "network": lan, "ports": { "web": web } }), "ports"),
            (json!({ "network": null, "ports": { "web": web } }), "ports"),
            (json!({ "ports": { "a b": web } }), "ports"),
            (json!({ "ports": { "a": web, "b": web } }), "ports.b.publish"),
            (json!({ "ports": { "a": { "port": 0 } } }), "ports.a.port"),
            (json!({ "ports": { "a": { "port": 1, "publish": 0 } } }), "ports.a.publish"),
            (json!({ "network": lan, "health": port_check }), "health.checks[0].port"),
            (checked(&json!({ "kind": "tcp" })), "health.checks[0]"),
            (checked(&json!({ "kind": "tcp", "port": 0 })), "health.checks[0]"),
            (checked(&json!({ "kind": "tcp", "port": 80, "address": "10.0.0.2:80" })), "health.checks[0]"),
        ] {
            assert_eq!(parse(&extra).unwrap_err().key, key, "{extra}");
        }
    }
}
