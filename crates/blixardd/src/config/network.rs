//! `[network]` and `[ingress]`: this host's part of the cluster network.

use std::net::SocketAddrV4;

use blixard_types::network::TUNNEL_PORT;
use serde::Deserialize;

use super::{InvalidKey, ensure};

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Network {
    /// The UDP port of the WireGuard tunnel to the other hosts.
    pub(crate) port: u16,
    /// The interface for guests with `network.mode = "lan"`.
    pub(crate) lan: Option<String>,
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
        Self { port: TUNNEL_PORT, lan: None }
    }
}

impl Network {
    pub(super) fn check(&self) -> Result<(), InvalidKey> {
        ensure(self.port != 0, "network.port", "must be from 1 to 65535")?;
        let Some(lan) = &self.lan else { return Ok(()) };
        let is_name = (1..=15).contains(&lan.len()) && lan.bytes().all(|byte| byte.is_ascii_graphic());
        ensure(is_name, "network.lan", format!("{lan:?} is not an interface name such as eno1"))
    }
}
