//! The keys `network` and `ports`.

pub(super) mod rules;
mod values;

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    Definition, HeaderName, HeaderValue, Interface, InterfaceKind, PathPrefix, RequestTarget, input,
    is_default,
};
use crate::settings::Speaks;
use crate::{Domain, Subnet, TenantName};
pub use rules::{LAN_NAME_RULE, is_lan_name};
pub use values::{Egress, NetworkMode, Protocol};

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
    /// The machines outside the cluster network to which the VM may connect with its host's address.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(with = "Egress", extend("default" = "internet"))]
    pub egress: Option<Egress>,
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

impl Network {
    /// Without `egress` and `allowTo`, a deployment narrows this, unless the VM's runner is unchanged.
    pub fn limit(&self) -> Egress {
        self.egress.unwrap_or(if self.allow_to.is_empty() { Egress::All } else { Egress::Internet })
    }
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
    #[serde(deserialize_with = "input::port_number")]
    #[schemars(range(min = 1))]
    pub port: u16,
    /// The port on every host that forwards to the guest while the VM is healthy.
    #[serde(default, deserialize_with = "input::optional_port_number")]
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
    /// The paths to which `allowClients` applies, such as `/admin`. If the list is empty, it applies to all.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_clients_on: BTreeSet<PathPrefix>,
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

/// Forward authentication through a VM that runs a service such as oauth2-proxy or Authelia.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Auth {
    /// The sign-in VM or group, as `NAME` or `TENANT/NAME`. One of another tenant must list this one in `network.allowFrom`.
    pub vm: String,
    /// The name of its port, which must have a domain.
    #[serde(default = "default_sign_in_port")]
    pub port: String,
    /// The path that answers with 2xx only for a user who may pass, such as `/api/authz/forward-auth`.
    pub path: RequestTarget,
    /// The headers of that answer that the guest gets, such as `Remote-User`. A client cannot set them.
    #[serde(default)]
    pub headers: BTreeSet<HeaderName>,
    /// The paths that need no sign-in, such as `/api/ping`.
    #[serde(default)]
    pub except: BTreeSet<PathPrefix>,
    /// The paths that need the sign-in, such as `/admin`. If the list is empty, all do.
    #[serde(default, skip_serializing_if = "is_default")]
    pub only: BTreeSet<PathPrefix>,
    /// Whether a browser's CORS preflight reaches the guest without a sign-in. The guest must answer `OPTIONS` with nothing private.
    #[serde(default, rename = "allowPreflight", skip_serializing_if = "is_default")]
    #[schemars(extend("default" = false))]
    pub allow_preflight: bool,
    /// Whether the VM may have `interfaces` or `network.lans`, where only the guest's firewall keeps clients from bypassing the sign-in.
    #[serde(default, rename = "allowOtherInterfaces", skip_serializing_if = "is_default")]
    #[schemars(extend("default" = false))]
    pub allow_other_interfaces: bool,
}

fn default_sign_in_port() -> String {
    "http".to_owned()
}

impl Port {
    /// A port that the ingress does not serve.
    pub fn new(port: u16, publish: Option<u16>, protocol: Protocol) -> Self {
        Self {
            port,
            publish,
            protocol,
            domains: Vec::new(),
            allow_clients: BTreeSet::new(),
            allow_clients_on: BTreeSet::new(),
            prefer_local: false,
            paths: BTreeSet::new(),
            redirect_from: Vec::new(),
            response_headers: BTreeMap::new(),
            speaks: Speaks::default(),
            auth: None,
        }
    }
}

impl Definition {
    /// The VM's network mode, or `None` if the spec has no `network` key.
    pub fn network_mode(&self) -> Option<NetworkMode> {
        self.network.as_ref().map(|network| network.mode)
    }

    /// Whether the VM gets an address while the cluster network is enabled.
    pub fn uses_cluster_network(&self) -> bool {
        self.network_mode() == Some(NetworkMode::Cluster)
    }

    /// The VM's own taps and macvtaps.
    pub fn host_interfaces(&self) -> impl Iterator<Item = &Interface> {
        self.interfaces.iter().filter(|interface| interface.kind != InterfaceKind::User)
    }

    /// The names of the VM's own taps, whose packets can pass through the host.
    pub fn own_taps(&self) -> impl Iterator<Item = &str> {
        let taps = self.interfaces.iter().filter(|interface| interface.kind == InterfaceKind::Tap);
        taps.map(|interface| interface.id.as_str())
    }

    /// Whether Blixard puts the VM on one of its host's LANs.
    pub fn is_on_lan(&self) -> bool {
        self.network_mode() == Some(NetworkMode::Lan) || self.lans().next().is_some()
    }

    /// Whether the hypervisor opens connections on behalf of the guest.
    pub fn has_user_interface(&self) -> bool {
        self.interfaces.iter().any(|interface| interface.kind == InterfaceKind::User)
    }

    /// The VM's outbound limit. It does not apply where the guest is on a LAN with an address of its own.
    pub fn egress(&self) -> Egress {
        self.network.as_ref().map_or(Egress::All, Network::limit)
    }

    /// Whether the spec has a key that was added together with the cluster network, and that older nodes reject.
    pub fn has_network_keys(&self) -> bool {
        self.network.is_some() || !self.ports.is_empty()
    }

    /// Whether the VM has a published port or a health check that cannot work without an address from the cluster.
    pub fn needs_address(&self) -> bool {
        self.ports.values().any(|port| port.publish.is_some())
            || self.health.targets().any(|check| check.own_port().is_some())
    }

    /// The name of each of the VM's LANs, and its MAC address there if that is set.
    pub fn lans(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        let lans = self.network.iter().flat_map(|network| &network.lans);
        lans.map(|(name, lan)| (name.as_str(), lan.mac.as_deref()))
    }

    /// Whether the VM has outbound IPv6.
    pub fn has_ipv6(&self) -> bool {
        self.network.as_ref().is_some_and(|network| network.ipv6)
    }
}
