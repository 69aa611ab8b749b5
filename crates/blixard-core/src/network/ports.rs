//! Where a host sends the traffic of each published port, and which tracked UDP flows contradict that.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};

use blixard_model::NodeId;
use blixard_model::definition::Protocol;
use blixard_model::network::AddressRange;

use super::map::NetworkMap;
use super::probes::Place;
use crate::model::PortConflict;

/// A healthy VM behind a published port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Backend {
    pub(super) address: SocketAddrV4,
    /// Whether the VM runs on this host.
    pub(super) is_local: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct PortEntry {
    pub(super) backends: Vec<Backend>,
    /// The addresses of privileged listeners.
    pub(super) reserved: BTreeSet<Ipv4Addr>,
}

impl PortEntry {
    pub(super) fn is_reserved(&self, address: Ipv4Addr) -> bool {
        self.reserved.contains(&address) || self.reserved.contains(&Ipv4Addr::UNSPECIFIED)
    }

    /// The VMs to which probes are routed: the first on this host, and the first elsewhere.
    pub(super) fn probed_backends(&self) -> impl Iterator<Item = (Place, SocketAddrV4)> {
        [Place::Local, Place::Remote].into_iter().filter_map(|place| {
            let backend = self.backends.iter().find(|backend| backend.is_local == (place == Place::Local))?;
            Some((place, backend.address))
        })
    }

    /// The VMs that may send from the published port of the host. The replies to such a datagram return to its sender,
    /// so any other VM would capture the flow of a client.
    pub(super) fn senders(&self, publish: u16) -> impl Iterator<Item = Ipv4Addr> {
        let local =
            self.backends.iter().filter(move |backend| backend.is_local && backend.address.port() == publish);
        local.map(|backend| *backend.address.ip())
    }
}

/// The published ports of one host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortTable {
    pub(super) range: AddressRange,
    /// The source address of flows to backends on other hosts.
    tunnel_address: Option<Ipv4Addr>,
    pub(super) entries: BTreeMap<(Protocol, u16), PortEntry>,
}

/// A UDP flow in the kernel's connection tracking, which repeats the address translation of the first datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flow {
    pub source: SocketAddrV4,
    pub destination: SocketAddrV4,
    pub translated_source: SocketAddrV4,
    pub translated_destination: SocketAddrV4,
}

impl NetworkMap {
    /// The ports that some VM publishes, healthy or not.
    pub fn published_ports(&self) -> BTreeSet<(Protocol, u16)> {
        self.vms.values().flat_map(|vm| &vm.published).map(|port| (port.protocol, port.publish)).collect()
    }
}

impl PortTable {
    pub fn new(
        map: &NetworkMap,
        node: NodeId,
        range: AddressRange,
        conflicts: &BTreeSet<PortConflict>,
    ) -> Self {
        let mut entries: BTreeMap<_, PortEntry> = BTreeMap::new();
        for vm in map.vms.values() {
            for port in &vm.published {
                let address = SocketAddrV4::new(vm.address, port.port);
                let backend = vm.healthy.then_some(Backend { address, is_local: vm.node == Some(node) });
                entries.entry((port.protocol, port.publish)).or_default().backends.extend(backend);
            }
        }
        for port in map.vms.values().flat_map(|vm| &vm.published).filter(|port| port.prefer_local) {
            let entry = entries.get_mut(&(port.protocol, port.publish));
            if let Some(entry) = entry.filter(|entry| entry.backends.iter().any(|backend| backend.is_local)) {
                entry.backends.retain(|backend| backend.is_local);
            }
        }
        for conflict in conflicts.iter().filter(|conflict| conflict.privileged) {
            if let Some(entry) = entries.get_mut(&(conflict.protocol, conflict.port)) {
                entry.reserved.insert(conflict.address);
            }
        }
        Self { range, tunnel_address: map.tunnel_of(node).map(|tunnel| tunnel.address), entries }
    }

    /// The part of the table on which [`Self::is_stale`] depends.
    #[must_use]
    pub fn udp(mut self) -> Self {
        self.entries.retain(|(protocol, _), _| *protocol == Protocol::Udp);
        self
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether the rules would translate the flow differently today. `local_addresses` are the host's.
    pub fn is_stale(&self, flow: Flow, local_addresses: &BTreeSet<Ipv4Addr>) -> bool {
        let entry = |address: SocketAddrV4| self.entries.get(&(Protocol::Udp, address.port()));
        let source = *flow.source.ip();
        let destination = *flow.destination.ip();
        let is_from_guest = self.range.contains(source);
        let published =
            entry(flow.destination).filter(|entry| is_from_guest || !entry.is_reserved(destination));
        if flow.translated_destination != flow.destination {
            let target = *flow.translated_destination.ip();
            // Other targets are the DNS server, and those of other tables.
            let is_to_vm = self.range.contains(target) && target != self.range.gateway();
            let is_tunnelled = Some(*flow.translated_source.ip()) == self.tunnel_address;
            let current = Backend { address: flow.translated_destination, is_local: !is_tunnelled };
            return is_to_vm && !published.is_some_and(|entry| entry.backends.contains(&current));
        }
        if destination.is_loopback() || local_addresses.contains(&destination) {
            return published.is_some();
        }
        let is_outbound = is_from_guest && !self.range.contains(*flow.translated_source.ip());
        let may_send =
            |entry: &PortEntry| entry.senders(flow.translated_source.port()).any(|vm| vm == source);
        is_outbound && entry(flow.translated_source).is_some_and(|entry| !may_send(entry))
    }
}

#[cfg(test)]
mod tests {
    use super::super::map::MapVm;
    use super::super::plan::example;
    use super::*;

    const CLIENT: &str = "198.51.100.7:4000";
    const PUBLISHED: &str = "192.0.2.1:8080";
    const TUNNELLED: &str = "10.213.0.101:4000";
    const WEB: &str = "10.213.0.2:8080";

    /// Whether a flow is stale on the first host, where `shop/web` publishes 8080/udp until `change` is applied.
    fn is_stale(addresses: [&str; 4], reserved: &[&str], change: impl Fn(&mut MapVm)) -> bool {
        let mut map = example();
        let web = map.vms.values_mut().find(|vm| !vm.published.is_empty()).unwrap();
        (web.published[0].protocol, web.published[0].port) = (Protocol::Udp, 8080);
        change(web);
        let conflicts = reserved.iter().map(|address| PortConflict {
            protocol: Protocol::Udp,
            port: 8080,
            address: address.parse().unwrap(),
            uid: 0,
            privileged: true,
        });
        let [source, destination, translated_source, translated_destination] =
            addresses.map(|address| address.parse().unwrap());
        PortTable::new(&map, NodeId(1), AddressRange::DEFAULT, &conflicts.collect()).udp().is_stale(
            Flow { source, destination, translated_source, translated_destination },
            &[Ipv4Addr::new(192, 0, 2, 1), AddressRange::DEFAULT.gateway()].into(),
        )
    }

    #[test]
    fn flow_is_stale_when_its_backend_changes() {
        let local = [CLIENT, PUBLISHED, CLIENT, WEB];
        let remote = [CLIENT, PUBLISHED, TUNNELLED, WEB];
        let moves = |vm: &mut MapVm| vm.node = Some(NodeId(2));
        assert!(!is_stale(local, &[], |_| ()) && !is_stale(remote, &[], moves));
        assert!(is_stale(local, &[], moves) && is_stale(remote, &[], |_| ()));
        assert!(is_stale(local, &[], |vm| vm.healthy = false));
        assert!(is_stale(local, &[], |vm| vm.published.clear()));
    }

    #[test]
    fn flow_follows_the_hosts_listener() {
        let to_host = [CLIENT, PUBLISHED, CLIENT, PUBLISHED];
        let to_vm = [CLIENT, PUBLISHED, CLIENT, WEB];
        for (reserved, is_taken) in [("127.0.0.1", false), ("192.0.2.1", true), ("0.0.0.0", true)] {
            assert_eq!(is_stale(to_host, &[reserved], |_| ()), !is_taken, "{reserved}");
            assert_eq!(is_stale(to_vm, &[reserved], |_| ()), is_taken, "{reserved}");
        }
    }

    #[test]
    fn only_a_backend_keeps_the_published_source_port() {
        let outbound = [WEB, CLIENT, PUBLISHED, CLIENT];
        assert!(!is_stale(outbound, &[], |_| ()));
        assert!(is_stale(outbound, &[], |vm| vm.healthy = false));
    }

    #[test]
    fn unrelated_flows_are_kept() {
        for flow in [
            [WEB, "10.213.0.1:53", WEB, "10.213.0.1:7453"],
            [CLIENT, PUBLISHED, CLIENT, "172.17.0.2:80"],
            [CLIENT, "192.0.2.1:123", CLIENT, "192.0.2.1:123"],
            [PUBLISHED, "198.51.100.7:8080", PUBLISHED, "198.51.100.7:8080"],
            [WEB, "10.213.0.3:8080", WEB, "10.213.0.3:8080"],
        ] {
            assert!(!is_stale(flow, &[], |vm| vm.healthy = false), "{flow:?}");
        }
    }
}
