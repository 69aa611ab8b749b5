//! The cluster network: the map that servers derive from the state, and the configuration that a host derives from it.

pub(crate) mod apply;
pub(crate) mod command;
pub mod details;
pub(crate) mod error;
pub mod forwarding;
pub mod guard;
pub mod haproxy;
pub mod hypervisor;
pub mod ipv6;
pub mod kept_table;
pub mod map;
pub mod names;
mod own_taps;
pub mod peers;
pub mod plan;
pub mod ports;
pub mod probes;
pub mod refusals;
pub mod report;
pub(crate) mod rules;
pub mod sites;
mod stale_nodes;
pub(crate) mod state;
pub mod table;

use blixard_model::Definition;
use blixard_model::definition::NetworkMode;

/// Whether the VM's runner opens the tap in a namespace of its own.
pub fn has_tap(spec: &Definition) -> bool {
    matches!(spec.network_mode(), Some(NetworkMode::Cluster | NetworkMode::Lan))
}
