//! `[network]`: this host's part of the cluster network.

use blixard_types::network::TUNNEL_PORT;
use serde::Deserialize;

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Network {
    /// The UDP port of the WireGuard tunnel to the other hosts.
    pub(crate) port: u16,
    /// The interface for guests with `network.mode = "lan"`.
    pub(crate) lan: Option<String>,
}

impl Default for Network {
    fn default() -> Self {
        Self { port: TUNNEL_PORT, lan: None }
    }
}

impl Network {
    /// Validates these settings. Returns the first invalid configuration key and the reason.
    pub(super) fn problem(&self) -> Option<(&'static str, String)> {
        if self.port == 0 {
            return Some(("network.port", "must be from 1 to 65535".to_owned()));
        }
        let is_name =
            |name: &str| (1..=15).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_graphic());
        let lan = self.lan.as_ref().filter(|name| !is_name(name))?;
        Some(("network.lan", format!("{lan:?} is not an interface name such as eno1")))
    }
}
