//! Checks that the cluster network has the addresses and ports that VMs need.

use std::collections::BTreeSet;

use blixard_model::definition::Protocol;
use blixard_model::network::{AddressRange, DNS_PORT, TUNNEL_PORT};
use blixard_model::{Definition, NodeAddress, NodeId, VmId};

use crate::model::command::VmDefinition;
use crate::model::rejection::NetworkRejection;
use crate::model::{ClusterState, Vm};

const SSH_PORT: u16 = 22;

impl ClusterState {
    /// The addresses and ports that a deployment's new generations need, and that the network cannot provide.
    pub(crate) fn network_refusals(&self, vms: &[VmDefinition]) -> Vec<NetworkRejection> {
        let is_unchanged = |definition: &VmDefinition| {
            let target = self.vms.get(&definition.vm).and_then(Vm::target_generation);
            target.is_some_and(|target| {
                target.closure == definition.closure && self.specs.get(&target.spec) == Some(&definition.spec)
            })
        };
        let mut added = BTreeSet::new();
        let mut found = Vec::new();
        for definition in vms
            .iter()
            .filter(|definition| definition.spec.uses_cluster_network() && !is_unchanged(definition))
        {
            if self.network.range.is_none() && definition.spec.needs_address() {
                found.push(NetworkRejection::NeedsAddress { vm: definition.vm.clone() });
            }
            let published =
                definition.spec.ports.values().filter_map(|port| Some((port.protocol, port.publish?)));
            for (protocol, port) in published.filter(|&(protocol, port)| self.is_reserved(protocol, port)) {
                found.push(NetworkRejection::ReservedPort { vm: definition.vm.clone(), protocol, port });
            }
            if !self.network.addresses.contains_key(&definition.vm) {
                added.insert(&definition.vm);
            }
        }
        if !added.is_empty()
            && let Some(range) = self.network.range
        {
            found.extend(self.check_range(range, &added, None).err());
        }
        found
    }

    fn is_reserved(&self, protocol: Protocol, port: u16) -> bool {
        let mut cluster_ports =
            self.nodes.values().filter_map(|node| node.address.as_ref()).map(NodeAddress::port);
        let mut tunnel_ports = self.network.tunnels.values().map(|tunnel| tunnel.port);
        match protocol {
            Protocol::Tcp => [SSH_PORT, DNS_PORT].contains(&port) || cluster_ports.any(|used| used == port),
            Protocol::Udp => [TUNNEL_PORT, DNS_PORT].contains(&port) || tunnel_ports.any(|used| used == port),
        }
    }

    /// Checks that the range is large enough once the VMs in `added` and the node `joining` have an address too, and
    /// returns the number of addresses needed. VMs that were deployed while the network was disabled count, so that
    /// their next placement finds an address.
    pub(crate) fn check_range(
        &self,
        range: AddressRange,
        added: &BTreeSet<&VmId>,
        joining: Option<NodeId>,
    ) -> Result<usize, NetworkRejection> {
        let waiting = self.vms.iter().filter(|(id, vm)| self.lacks_address(id, vm) && !added.contains(id));
        let allocated = self.network.addresses.len() + self.network.tunnels.len();
        let needed = allocated + waiting.count() + added.len() + usize::from(joining.is_some());
        if u32::try_from(needed).is_ok_and(|needed| needed <= range.capacity()) {
            Ok(needed)
        } else {
            Err(NetworkRejection::RangeFull { range, needed })
        }
    }

    pub(crate) fn lacks_address(&self, id: &VmId, vm: &Vm) -> bool {
        !self.network.addresses.contains_key(id)
            && self.target_spec(vm).is_some_and(Definition::uses_cluster_network)
    }
}
