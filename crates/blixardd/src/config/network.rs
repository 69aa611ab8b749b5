//! `[network]` and `[ingress]`: this host's part of the cluster network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddrV4;

use blixard_core::model::{Role, Roles};
use blixard_model::definition::{LAN_NAME_RULE, is_lan_name};
use blixard_model::network::TUNNEL_PORT;
use serde::Deserialize;

use super::{InvalidKey, ensure};

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Network {
    /// The UDP port of the WireGuard tunnel to the other hosts.
    pub(crate) port: u16,
    /// The interface for guests with `network.mode = "lan"`.
    pub(crate) lan: Option<String>,
    /// The interface of each LAN that guests name in `network.lans`.
    pub(crate) lans: BTreeMap<String, String>,
    /// The ports that the host's firewall limits on purpose.
    pub(crate) restricted_ports: BTreeSet<u16>,
    /// Whether the host also forwards traffic that concerns no guest.
    pub(crate) forward_all: Option<bool>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Ingress {
    /// Whether this host serves the VMs' domains on ports 80 and 443.
    pub(crate) enable: bool,
    /// The address on which it serves them instead, to another proxy.
    pub(crate) behind_proxy: Option<SocketAddrV4>,
    pub(crate) access_log: bool,
}

impl Default for Network {
    fn default() -> Self {
        Self {
            port: TUNNEL_PORT,
            lan: None,
            lans: BTreeMap::new(),
            restricted_ports: BTreeSet::new(),
            forward_all: None,
        }
    }
}

impl Ingress {
    pub(super) fn check(&self, roles: &Roles) -> Result<(), InvalidKey> {
        let reason = "needs the role `host`, which has the cluster network";
        ensure(roles.contains(&Role::Host) || !self.enable, "ingress.enable", reason)?;
        let is_local = |address: SocketAddrV4| address.ip().is_loopback() && address.port() != 0;
        let reason = "must be a loopback address such as 127.0.0.1:8480, because its clients are trusted";
        ensure(self.behind_proxy.is_none_or(is_local), "ingress.behind_proxy", reason)
    }
}

impl Network {
    pub(super) fn check(&self) -> Result<(), InvalidKey> {
        ensure(self.port != 0, "network.port", "must be from 1 to 65535")?;
        ensure(!self.restricted_ports.contains(&0), "network.restricted_ports", "must be from 1 to 65535")?;
        for name in self.lans.keys() {
            ensure(is_lan_name(name), "network.lans", format!("{name:?}: {LAN_NAME_RULE}"))?;
        }
        let named = self.lans.values().map(|lan| ("network.lans", lan));
        self.lan.iter().map(|lan| ("network.lan", lan)).chain(named).try_for_each(|(key, lan)| {
            let is_name = (1..=15).contains(&lan.len()) && lan.bytes().all(|byte| byte.is_ascii_graphic());
            ensure(is_name, key, format!("{lan:?} is not an interface name such as eno1"))
        })
    }
}
