//! The keys `network` and `ports`.

use std::collections::{BTreeMap, BTreeSet};

use crate::SpecError;
use crate::spec::{
    Egress, HeaderName, HeaderValue, InterfaceKind, NetworkMode, PathPrefix, Protocol, RequestTarget, Speaks,
    SpecProblem, input,
};
use blixard_types::{Domain, Subnet, TenantName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Definition, is_default};

/// The most paths to which a guard can be limited.
const GUARDED_PATHS_MAX: usize = 32;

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
    pub(crate) fn stored_egress(&self) -> Egress {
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

/// Refuses an outbound limit that would limit none of the guest's connections.
pub(super) fn check_egress(definition: &Definition) -> Result<(), SpecError> {
    let Some(network) = &definition.network else { return Ok(()) };
    let has = |kind| definition.interfaces.iter().any(|interface| interface.kind == kind);
    let applies = network.mode == NetworkMode::Cluster
        || network.mode == NetworkMode::None && has(InterfaceKind::User)
        || has(InterfaceKind::Tap);
    if applies || network.stored_egress().is_all() {
        return Ok(());
    }
    let rule = "this needs `network.mode = \"cluster\"`, or an interface of the kind `user` or `tap`";
    let problem = SpecProblem::Rule { value: network.stored_egress().to_string(), rule };
    Err(SpecError { key: "network.egress".to_owned(), problem })
}

/// Refuses a sign-in that another interface of the VM would bypass, unless the port allows that.
///
/// `allowOtherInterfaces` is not stored, because the interfaces imply it. So it is cleared where there are none.
pub(super) fn check_other_interfaces(definition: &mut Definition) -> Result<(), SpecError> {
    let has_lans = definition.network.as_ref().is_some_and(|network| !network.lans.is_empty());
    let has_others = has_lans || !definition.interfaces.is_empty();
    for (name, port) in &mut definition.ports {
        let Some(auth) = &mut port.auth else { continue };
        if has_others && !auth.allow_other_interfaces {
            let rule = "the VM's own `interfaces` or `network.lans` would bypass the sign-in; remove them, or set \
                 `auth.allowOtherInterfaces = true` and keep the port closed on them";
            let problem = SpecProblem::Rule { value: auth.vm.clone(), rule };
            return Err(SpecError { key: format!("ports.{name}.auth.vm"), problem });
        }
        auth.allow_other_interfaces = has_others;
    }
    Ok(())
}

/// Refuses an entry of `allowClientsOn` or `auth.only` that would guard nothing.
pub(super) fn check_guarded_paths(ports: &BTreeMap<String, Port>) -> Result<(), SpecError> {
    let is_below =
        |path: &PathPrefix, prefix: &PathPrefix| crate::path_set::is_below(path.trimmed(), prefix.trimmed());
    for (name, port) in ports {
        let refuse = |key: &str, path: &PathPrefix, rule| {
            Err(SpecError {
                key: format!("ports.{name}.{key}"),
                problem: SpecProblem::Rule { value: path.to_string(), rule },
            })
        };
        let is_served = |path| {
            port.paths.is_empty()
                || port.paths.iter().any(|served| is_below(path, served) || is_below(served, path))
        };
        let of_auth = port.auth.iter().map(|auth| ("auth.only", &auth.only));
        for (key, paths) in of_auth.chain([("allowClientsOn", &port.allow_clients_on)]) {
            if let Some(path) = paths.iter().nth(GUARDED_PATHS_MAX) {
                return refuse(key, path, "the limit is 32 paths; use a shorter prefix");
            }
            if let Some(path) = paths.iter().find(|path| !is_served(*path)) {
                return refuse(key, path, "the port's `paths` do not include it; write the whole path");
            }
        }
        if let Some(auth) = &port.auth
            && let Some(path) =
                auth.only.iter().find(|path| auth.except.iter().any(|open| is_below(path, open)))
        {
            return refuse("auth.only", path, "`auth.except` opens this path; remove it from one of the two");
        }
        let Some(path) = port.allow_clients_on.first() else { continue };
        if port.allow_clients.is_empty() {
            return refuse("allowClientsOn", path, "this needs `allowClients`");
        }
        if ports.values().filter(|other| other.port == port.port && other.protocol == port.protocol).count()
            > 1
        {
            return refuse(
                "allowClientsOn",
                path,
                "another name for the same port would bypass the guard; remove that name",
            );
        }
    }
    Ok(())
}
