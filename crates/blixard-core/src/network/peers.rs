//! The WireGuard peers of a host, and the smallest change that turns one set of peers into another.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

use blixard_model::NodeId;

use super::map::NetworkMap;
use super::plan::Underlay;

const KEEPALIVE_SECONDS: u16 = 25;

/// The peers by their public key in base64.
pub type Peers = BTreeMap<String, Peer>;

/// Another host, as WireGuard knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Peer {
    /// WireGuard sends packets for these addresses to the peer, and accepts no other source from it.
    pub addresses: BTreeSet<Ipv4Addr>,
    pub endpoint: Option<SocketAddr>,
    /// 0 turns keepalive packets off.
    pub keepalive_seconds: u16,
}

/// The steps of an update, in order. None of them touches an address that stays with its peer.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PeerChanges<'a> {
    /// The peers that are new, or whose endpoint or keepalive differs.
    pub configure: Vec<(&'a str, &'a Peer)>,
    /// The addresses that each peer gains. That takes them from their previous peer.
    pub add: Vec<(&'a str, Vec<Ipv4Addr>)>,
    /// The addresses that no peer keeps.
    pub withdraw: Vec<Ipv4Addr>,
    pub remove: Vec<&'a str>,
}

impl NetworkMap {
    /// The peers of a host. WireGuard accepts a VM's packets only from the VM's current host.
    pub fn peers(&self, local_node: NodeId, underlay: &Underlay) -> Peers {
        let mut placed: BTreeMap<NodeId, BTreeSet<Ipv4Addr>> = BTreeMap::new();
        for vm in self.vms.values() {
            if let Some(node) = vm.node {
                placed.entry(node).or_default().insert(vm.address);
            }
        }
        // Other hosts cannot connect to a host without an address, so it keeps the tunnel open itself.
        let is_hidden = self.nodes.get(&local_node).is_some_and(|node| node.endpoint.is_none());
        let keepalive_seconds = if is_hidden { KEEPALIVE_SECONDS } else { 0 };
        let mut peers = Peers::new();
        for (id, node) in self.nodes.iter().filter(|(id, _)| **id != local_node) {
            let Some(tunnel) = &node.tunnel else { continue };
            let mut addresses = placed.remove(id).unwrap_or_default();
            addresses.insert(tunnel.address);
            let endpoint = underlay.get(id).map(|&host| SocketAddr::new(host, tunnel.port));
            peers.insert(tunnel.key.clone(), Peer { addresses, endpoint, keepalive_seconds });
        }
        peers
    }
}

impl<'a> PeerChanges<'a> {
    pub fn between(actual: &'a Peers, wanted: &'a Peers) -> Self {
        let mut changes = Self::default();
        for (key, peer) in wanted {
            let before = actual.get(key);
            let is_configured = before.is_some_and(|before| {
                before.keepalive_seconds == peer.keepalive_seconds
                    && (peer.endpoint.is_none() || peer.endpoint == before.endpoint)
            });
            if !is_configured {
                changes.configure.push((key, peer));
            }
            let is_new = |address: &Ipv4Addr| before.is_none_or(|before| !before.addresses.contains(address));
            let gained: Vec<_> = peer.addresses.iter().copied().filter(is_new).collect();
            if !gained.is_empty() {
                changes.add.push((key, gained));
            }
        }
        let kept: BTreeSet<_> = wanted.values().flat_map(|peer| &peer.addresses).collect();
        for (key, peer) in actual {
            if wanted.contains_key(key) {
                changes.withdraw.extend(peer.addresses.iter().filter(|address| !kept.contains(address)));
            } else {
                changes.remove.push(key);
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::example;
    use super::*;

    fn address(last: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 213, 0, last)
    }

    #[test]
    fn peer_may_send_only_from_its_own_vms() {
        let underlay = [(NodeId(1), "192.0.2.1".parse().unwrap())].into();
        let first = Peer {
            addresses: [address(2), address(101)].into(),
            endpoint: Some("192.0.2.1:7441".parse().unwrap()),
            keepalive_seconds: 0,
        };
        assert_eq!(example().peers(NodeId(2), &underlay), [("key1".to_owned(), first)].into());
    }

    #[test]
    fn move_changes_only_the_moved_address() {
        let peers_with_db_on = |node: Option<u64>| {
            let mut map = example();
            map.vms.values_mut().find(|vm| vm.address == address(3)).unwrap().node = node.map(NodeId);
            map.peers(NodeId(3), &Underlay::new())
        };
        let before = peers_with_db_on(Some(2));
        let stopped = peers_with_db_on(None);
        let moved = peers_with_db_on(Some(1));
        let none = PeerChanges::default;
        assert_eq!(PeerChanges::between(&before, &before), none());
        let withdraw = vec![address(3)];
        assert_eq!(PeerChanges::between(&before, &stopped), PeerChanges { withdraw, ..none() });
        let add = vec![("key1", vec![address(3)])];
        assert_eq!(PeerChanges::between(&before, &moved), PeerChanges { add, ..none() });
    }

    #[test]
    fn new_key_replaces_its_peer() {
        let wanted = example().peers(NodeId(2), &Underlay::new());
        let actual = [("old".to_owned(), wanted["key1"].clone())].into();
        let expected = PeerChanges {
            configure: vec![("key1", &wanted["key1"])],
            add: vec![("key1", vec![address(2), address(101)])],
            withdraw: Vec::new(),
            remove: vec!["old"],
        };
        assert_eq!(PeerChanges::between(&actual, &wanted), expected);
    }
}
