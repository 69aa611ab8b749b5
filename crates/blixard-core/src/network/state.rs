//! The addresses of the cluster network, and what the nodes report about their own networks.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use blixard_model::definition::Protocol;
use blixard_model::network::AddressRange;
use blixard_model::{Definition, NodeId, Revision, VmId};
use serde::{Deserialize, Serialize};

use crate::model::ClusterState;

/// The range of the cluster network, and the addresses that VMs and hosts have in it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ClusterNetwork {
    /// `None` while the network is disabled.
    pub range: Option<AddressRange>,
    /// A VM keeps its address until its record is removed.
    pub addresses: BTreeMap<VmId, Ipv4Addr>,
    pub tunnels: BTreeMap<NodeId, Tunnel>,
    /// The index in the pool at which the next search starts. Allocation is next-fit, so that a freed address is reused
    /// as late as possible: a host that is cut off may still associate it with the previous VM.
    pub cursor: u32,
    /// The revision that last set the range. That change emits no event.
    pub range_revision: Revision,
    /// The revision that last announced a tunnel or changed a report. Those changes may emit no event.
    pub tunnel_revision: Revision,
    /// Recorded from state machine version 10.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub reports: BTreeMap<NodeId, NodeReport>,
}

impl ClusterNetwork {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The hosts' listeners on published ports. A host reports nothing while no VM has an address, so the port of a
    /// conflict may no longer be published.
    pub fn conflicts(&self) -> impl Iterator<Item = (NodeId, &PortConflict)> {
        self.reports
            .iter()
            .flat_map(|(&node, report)| report.conflicts.iter().map(move |conflict| (node, conflict)))
    }

    /// Chooses `count` free addresses, which the caller must record. Returns fewer if the range is full or unset.
    pub(crate) fn allocate(&mut self, count: usize) -> Vec<Ipv4Addr> {
        let range = match self.range {
            Some(range) if count > 0 => range,
            _ => return Vec::new(),
        };
        let tunnels = self.tunnels.values().map(|tunnel| tunnel.address);
        let used: BTreeSet<Ipv4Addr> = self.addresses.values().copied().chain(tunnels).collect();
        let first = range.gateway().to_bits() + 1;
        let pool = (self.cursor..range.capacity()).chain(0..self.cursor);
        let pool = pool.map(|index| Ipv4Addr::from_bits(first + index));
        let free: Vec<_> = pool.filter(|address| !used.contains(address)).take(count).collect();
        if let Some(last) = free.last() {
            self.cursor = last.to_bits() - first + 1;
        }
        free
    }
}

impl ClusterState {
    /// The VM's address, if its running or target generation uses it. A VM that has left the cluster network keeps its
    /// address for a rollback.
    pub fn address_in_use(&self, id: &VmId) -> Option<Ipv4Addr> {
        let &address = self.network.addresses.get(id)?;
        let vm = self.vms.get(id)?;
        let mut specs = self.target_spec(vm).into_iter().chain(self.spec_that_runs(vm));
        specs.any(Definition::uses_cluster_network).then_some(address)
    }
}

/// A host's end of the encrypted tunnel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tunnel {
    /// The host's own address in the cluster's range.
    pub address: Ipv4Addr,
    /// The public key, in base64.
    pub key: String,
    /// The UDP port on which the host listens.
    pub port: u16,
}

/// A program of a host that listens on a published port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PortConflict {
    pub protocol: Protocol,
    pub port: u16,
    /// `0.0.0.0` stands for every address of the host.
    pub address: Ipv4Addr,
    /// The owner of the socket.
    pub uid: u32,
    /// Whether the listener keeps its address. Otherwise any local user could take a port from a VM.
    pub privileged: bool,
}

impl fmt::Display for PortConflict {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { protocol, port, address, uid, privileged } = self;
        let at = if address.is_unspecified() { "any address".to_owned() } else { address.to_string() };
        if *privileged {
            write!(
                out,
                "port {port}/{protocol} is not published on {at}, where a program of user {uid} listens"
            )
        } else {
            write!(
                out,
                "port {port}/{protocol} is published, so a program of user {uid} cannot use it on {at}"
            )
        }
    }
}

/// The most addresses, and the most conflicts, in a report.
pub const REPORT_ENTRIES_MAX: usize = 256;

/// The TCP ports of the ingress, for HTTP and HTTPS.
pub const PROXY_PORTS: [u16; 2] = [80, 443];

/// The state of an ingress host's proxy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ProxyReport {
    /// The ports on which it listens.
    pub ports: BTreeSet<u16>,
    /// What does not work, with its fix.
    pub problem: Option<String>,
}

/// The part of a node's network that the cluster records.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct NodeReport {
    /// The addresses of the node's interfaces. No guest may connect to them.
    pub addresses: BTreeSet<Ipv4Addr>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub conflicts: BTreeSet<PortConflict>,
    /// Set if the host has the ingress enabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy: Option<ProxyReport>,
    /// Set only from state machine version 11.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub ipv6: BTreeSet<Ipv6Addr>,
}

impl NodeReport {
    /// Leaves out the addresses that other rules cover, and entries beyond the limit.
    pub fn new(
        range: AddressRange,
        all: impl Iterator<Item = IpAddr>,
        conflicts: &BTreeSet<PortConflict>,
    ) -> Self {
        let mut addresses = BTreeSet::new();
        let mut ipv6 = BTreeSet::new();
        for address in all {
            match address {
                IpAddr::V4(address) => addresses.insert(address),
                IpAddr::V6(address) => ipv6.insert(address),
            };
        }
        ipv6.retain(|address| !address.is_loopback() && !address.is_unicast_link_local());
        let is_needed = |address: &Ipv4Addr| {
            !(address.is_loopback() || address.is_link_local() || range.contains(*address))
        };
        // An unprivileged user must not crowd out the conflicts that close a port.
        let (closing, others): (Vec<PortConflict>, Vec<_>) =
            conflicts.iter().partition(|conflict| conflict.privileged);
        Self {
            addresses: addresses.into_iter().filter(is_needed).take(REPORT_ENTRIES_MAX).collect(),
            conflicts: closing.into_iter().chain(others).take(REPORT_ENTRIES_MAX).collect(),
            proxy: None,
            ipv6: ipv6.into_iter().take(REPORT_ENTRIES_MAX).collect(),
        }
    }

    pub fn is_within_limits(&self) -> bool {
        let is_valid = |proxy: &ProxyReport| {
            proxy.ports.iter().all(|port| PROXY_PORTS.contains(port))
                && proxy
                    .problem
                    .as_ref()
                    .is_none_or(|problem| problem.len() <= crate::model::REASON_MAX_BYTES)
        };
        self.addresses.len().max(self.conflicts.len()).max(self.ipv6.len()) <= REPORT_ENTRIES_MAX
            && self.proxy.as_ref().is_none_or(is_valid)
    }
}
