//! What the network map means for one host: whether it takes part, and whether it needs a tunnel.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use blixard_model::NodeId;
use blixard_model::network::AddressRange;

use super::map::{MapNode, NetworkMap};
use crate::model::Tunnel;

/// The name of the WireGuard link.
pub const TUNNEL_LINK: &str = "blixard-wg";

/// The addresses at which the nodes are reached outside the tunnel.
pub type Underlay = BTreeMap<NodeId, IpAddr>;

impl NetworkMap {
    /// The cluster's range, if a VM has an address. Until then hosts leave their network alone.
    pub fn active_range(&self) -> Option<AddressRange> {
        if self.vms.is_empty() { None } else { self.range }
    }

    /// Whether the hosts need a tunnel.
    pub fn needs_tunnel(&self) -> bool {
        self.active_range().is_some() && self.nodes.len() > 1
    }

    /// The nodes of every role.
    pub fn all_nodes(&self) -> impl Iterator<Item = (&NodeId, &MapNode)> {
        self.nodes.iter().chain(&self.servers)
    }

    /// The tunnel settings that a host has announced.
    pub fn tunnel_of(&self, node: NodeId) -> Option<&Tunnel> {
        self.nodes.get(&node)?.tunnel.as_ref()
    }
}

/// Two hosts. `shop/web` runs on the first; `shop/db`, which admits the tenant `ops`, and `ops/probe` on the second.
#[cfg(test)]
pub(super) fn example() -> NetworkMap {
    use blixard_model::definition::Protocol;

    use super::map::{MapVm, Published};
    use crate::model::NodeReport;

    let address = |last| Ipv4Addr::new(10, 213, 0, last);
    let node = |id: u8| MapNode {
        name: format!("n{id}").parse().unwrap(),
        endpoint: Some(format!("192.0.2.{id}:7440").parse().unwrap()),
        tunnel: Some(Tunnel { address: address(100 + id), key: format!("key{id}"), port: 7441 }),
        report: NodeReport::default(),
        is_stale: false,
    };
    let vm = |last, node| MapVm {
        instance_of: None,
        is_spare: false,
        details: super::details::VmDetails::default(),
        address: address(last),
        node: Some(NodeId(node)),
        healthy: true,
        allow_from: [].into(),
        published: Vec::new(),
        group: None,
        closed: false,
        served: BTreeMap::new(),
        limits: [].into(),
    };
    let published = vec![Published { protocol: Protocol::Tcp, publish: 8080, port: 80, prefer_local: false }];
    let vms = [
        ("shop/web", MapVm { published, ..vm(2, 1) }),
        ("shop/db", MapVm { allow_from: ["ops".parse().unwrap()].into(), ..vm(3, 2) }),
        ("ops/probe", vm(4, 2)),
    ];
    NetworkMap {
        range: Some(AddressRange::DEFAULT),
        nodes: [(NodeId(1), node(1)), (NodeId(2), node(2))].into(),
        vms: vms.map(|(id, vm)| (id.parse().unwrap(), vm)).into(),
        ..NetworkMap::default()
    }
}

/// A public domain of `shop/web` without a certificate.
#[cfg(test)]
pub(super) fn example_site() -> super::sites::MapSite {
    super::sites::MapSite {
        workload: "shop/web".parse().unwrap(),
        port: "http".to_owned(),
        position: 0,
        clients: [].into(),
        certificate: None,
        passes_challenges: false,
        needs_https: false,
        routes: Vec::new(),
    }
}

/// Like [`example`], but `shop/web` is a group of three replicas with the addresses 10.213.0.10 to 10.213.0.12.
#[cfg(test)]
pub(super) fn example_with_replicas() -> NetworkMap {
    use super::map::MapVm;

    let mut map = example();
    let group = "shop/web".parse().unwrap();
    let web = map.vms.remove(&group).unwrap();
    for index in 0..3 {
        let address = Ipv4Addr::new(10, 213, 0, 10 + index);
        let replica = MapVm { address, group: Some(group.clone()), ..web.clone() };
        map.vms.insert(group.replica(index.into()).unwrap(), replica);
    }
    map
}

/// The host's end of each VM's veth has this prefix, followed by the VM's address in hexadecimal.
pub const LINK_PREFIX: &str = "bx";

/// The links between which a host sends packets to test its firewall. To other programs' rules, they look like guests'.
pub const PROBE_LINKS: [&str; 2] = ["bx-probe0", "bx-probe1"];

/// The addresses behind [`PROBE_LINKS`]. No VM or host gets the first or the last one of the range.
pub fn probe_addresses(range: AddressRange) -> [Ipv4Addr; 2] {
    [range.net().network(), range.net().broadcast()]
}

/// The name of the host's end of the link to the VM with this address.
pub fn link_name(address: Ipv4Addr) -> String {
    format!("{LINK_PREFIX}{:08x}", address.to_bits())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_is_idle_without_addresses() {
        let idle = NetworkMap { vms: BTreeMap::new(), ..example() };
        assert!(example().needs_tunnel() && !idle.needs_tunnel() && idle.active_range().is_none());
    }
}
