//! The addresses of the cluster network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use blixard_types::network::AddressRange;
use blixard_types::{NodeId, Revision, Spec, VmId};
use serde::{Deserialize, Serialize};

use super::ClusterState;
use crate::network::map::Tunnel;
use crate::network::ports::PortConflict;
use crate::network::report::NodeReport;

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
    pub(super) fn is_default(&self) -> bool {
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
        let Some(range) = self.range.filter(|_| count > 0) else { return Vec::new() };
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
    #[must_use]
    pub fn address_in_use(&self, id: &VmId) -> Option<Ipv4Addr> {
        let (&address, vm) = (self.network.addresses.get(id)?, self.vms.get(id)?);
        let mut specs = self.target_spec(vm).into_iter().chain(self.spec_that_runs(vm));
        specs.any(Spec::uses_cluster_network).then_some(address)
    }
}
