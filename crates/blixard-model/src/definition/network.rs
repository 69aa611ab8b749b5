//! The keys `network` and `ports`.

use std::collections::{BTreeMap, BTreeSet};

use blixard_types::spec::{
    Auth, Egress, HeaderName, HeaderValue, NetworkMode, PathPrefix, Protocol, Speaks, internal,
};
use blixard_types::{Domain, Subnet, TenantName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::is_default;

/// The network that Blixard gives a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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
    /// The LANs that the VM is on beside the cluster network, by their names in the hosts' `network.lans`. The guest has the
    /// interface `lan-NAME` for each.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub lans: BTreeMap<String, Lan>,
    /// Whether the VM can open IPv6 connections through its host, under the same `egress`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("default" = false))]
    pub ipv6: bool,
}

/// A VM's interface on a LAN.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Lan {
    /// The MAC address on the LAN. By default, the cluster chooses a stable one.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("default" = null))]
    pub mac: Option<String>,
}

/// A port on which a guest listens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Port {
    /// The port in the guest.
    #[serde(deserialize_with = "internal::port_number")]
    #[schemars(range(min = 1))]
    pub port: u16,
    /// The port on every host that forwards to the guest while the VM is healthy.
    #[serde(default, deserialize_with = "internal::optional_port_number")]
    #[schemars(range(min = 1))]
    pub publish: Option<u16>,
    /// The transport protocol of the port.
    #[serde(default)]
    pub protocol: Protocol,
    /// The names under which the ingress hosts serve this port over HTTP and HTTPS, such as `wiki.example.org` or
    /// `*.example.org`. Changing them restarts nothing.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("default" = []))]
    pub domains: Vec<Domain>,
    /// The addresses that may use the port's domains, such as `192.168.0.0/16`. If the list is empty, all may.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("default" = []))]
    pub allow_clients: BTreeSet<Subnet>,
    /// Whether a host sends the connections to the published port only to its own replicas while one is healthy. Those
    /// see the client's address.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("default" = false))]
    pub prefer_local: bool,
    /// The paths of the domains that lead to this port, such as `/api`. The longest one wins, and the guest gets the whole
    /// path. If the list is empty, all do.
    #[serde(default, skip_serializing_if = "is_default")]
    pub paths: BTreeSet<PathPrefix>,
    /// Names that redirect to the port's first domain, such as `www.example.org`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub redirect_from: Vec<Domain>,
    /// Headers that every response gets, in place of the guest's own of the same name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub response_headers: BTreeMap<HeaderName, HeaderValue>,
    /// The protocol of the guest on this port.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("default" = "http"))]
    pub speaks: Speaks,
    /// Lets a sign-in service decide about each request. Other VMs then cannot connect to the port.
    #[serde(default, skip_serializing_if = "is_default")]
    pub auth: Option<Auth>,
}
