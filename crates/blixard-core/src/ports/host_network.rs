//! A host's part of the cluster network, and the services that keep it working while the daemon is down.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use async_trait::async_trait;
use blixard_model::{NodeName, VmId};

use super::units::UnitError;
use crate::model::NodeReport;
use crate::network::kept_table::KeptTable;
use crate::network::map::NetworkMap;

/// Why a host's network cannot be configured. The text includes the fix, if one is known.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct HostNetworkError(pub String);

/// The result of testing the tunnel to another host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerProbe {
    pub node: NodeName,
    /// The round-trip time in microseconds, or the problem.
    pub outcome: Result<u64, String>,
}

/// What a host knows about its network.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Inspection {
    /// The host's own IPv4 routes in CIDR notation, without default routes.
    pub routes: Vec<String>,
    pub problems: Vec<String>,
    pub peers: Vec<PeerProbe>,
}

/// Some of the addresses to which `egress` has lately refused each instance a connection.
pub type Refusals = BTreeMap<VmId, BTreeSet<Ipv4Addr>>;

/// Configures the firewall, the tunnel and DNS of a host.
#[async_trait]
pub trait HostNetwork: Send + Sync + 'static {
    /// The map that an earlier daemon applied since the host booted.
    async fn stored_map(&self) -> Option<NetworkMap>;

    /// The host's public WireGuard key and its port. Creates the key if there is none.
    async fn tunnel_identity(&self) -> Result<(String, u16), HostNetworkError>;

    /// Makes the host match `map`, and repairs what was changed since the last call. Fails if local VMs would not be
    /// isolated. Other problems are retried by the next call, and reported by [`Self::problems`].
    async fn apply(&self, map: &NetworkMap) -> Result<(), HostNetworkError>;

    /// The problems that the last successful call of [`Self::apply`] has left.
    async fn problems(&self) -> Vec<String>;

    /// The host's addresses and port conflicts at the last call of [`Self::apply`]. `None` while no VM has an address.
    async fn report(&self) -> Option<NodeReport>;

    /// The refusals of these running instances.
    async fn refusals(&self, instances: BTreeSet<VmId>) -> Refusals;

    /// Looks for problems. With `probe`, also tests the tunnel to every other host.
    async fn inspect(&self, map: &NetworkMap, probe: bool) -> Inspection;
}

/// Tells the monitoring what is wrong with a host's network, without examining the host again.
#[async_trait]
pub trait NetworkHealth: Send + Sync + 'static {
    /// The problems that several attempts have not repaired, each with its fix if one is known.
    fn lasting_problems(&self) -> Vec<String>;

    /// See [`HostNetwork::refusals`].
    async fn refusals(&self, instances: BTreeSet<VmId>) -> Refusals;
}

/// What a network service may do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServiceKind {
    /// Runs indefinitely as a temporary user without privileges.
    Unprivileged,
    /// Runs indefinitely, and may configure links.
    Tunnel,
    /// Like `Unprivileged`, but may listen on any port. It sees this directory at [`crate::network::haproxy::FILES_DIR`].
    Proxy { files: &'static str },
    /// Runs once, and may change the kernel's network settings.
    Settings,
    /// Keeps the [`KeptTable`] of this name. It has started once the table is loaded.
    Table(String),
}

/// A transient systemd service that outlives the daemon.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkService {
    pub name: &'static str,
    /// A running service with another description is replaced.
    pub description: String,
    /// The program, as a path or a name in the system's `PATH`, and its arguments.
    pub argv: Vec<String>,
    pub kind: ServiceKind,
}

impl NetworkService {
    /// The unit `name`, which keeps a table. It replaces one that keeps other rules.
    pub fn of_table(name: &'static str, table: &KeptTable) -> Self {
        let digest = blixard_model::Sha256Hash::of(table.body.as_bytes()).to_string();
        Self {
            name,
            description: format!("Blixard nftables table {} ({digest:.19})", table.name),
            argv: table.argv(),
            kind: ServiceKind::Table(table.name.clone()),
        }
    }
}

/// Starts and stops network services.
#[async_trait]
pub trait NetworkServices: Send + Sync + 'static {
    /// Starts the service unless it runs already.
    async fn ensure(&self, service: NetworkService) -> Result<(), UnitError>;

    /// Stops the service. Succeeds if it does not run.
    async fn remove(&self, name: &'static str) -> Result<(), UnitError>;
}
