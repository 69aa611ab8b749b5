//! A host's part of the cluster network: the nftables table, the WireGuard tunnel and the DNS server for guests.
//! It also runs the programs of the ingress, HAProxy and lego, and curl for notifications.
//!
//! Out of scope: deciding the rules, which `blixard_core::network` does, and each VM's own links, which a systemd unit
//! of the VM creates. See docs/design/network.md.

mod command;
mod conntrack;
pub mod dns;
mod firewall;
mod forwarding;
mod host;
mod inspect;
mod interfaces;
mod lego;
mod listeners;
mod netlink;
mod probe;
mod proxy;
mod refusals;
mod routes;
mod sets;
mod tunnel;
mod webhook;

pub use host::{LinuxNetwork, NetworkSettings};
pub use interfaces::own_addresses;
pub use lego::Lego;
pub use proxy::HaProxy;
pub use webhook::Curl;

/// The current network map as JSON. The DNS server reads it, and so does a daemon that restarts without a quorum.
const MAP_FILE: &str = "/run/blixard/network.json";
