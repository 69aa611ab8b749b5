//! The node directory: the view of the cluster that a node without a copy of the state keeps.
//!
//! It decides which peers to accept from a possibly stale list, where nodes are, and which server leads according to
//! the servers' hints. Out of scope: how the list is fetched and stored.

use std::collections::{BTreeMap, VecDeque};

use blixard_model::{CertificateSerial, NodeAddress, NodeId, NodeName};
use serde::{Deserialize, Serialize};

use crate::model::{ClusterState, Node, PeerStatus, Role, Roles};

/// The list of a cluster's nodes at one moment, as kept by a node without a copy of the cluster state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Directory {
    pub nodes: BTreeMap<NodeId, Listed>,
    /// The highest node ID ever issued.
    pub highest_node: NodeId,
    /// The highest serial number ever issued for a node's TLS certificate.
    pub highest_serial: CertificateSerial,
}

/// One node in the cluster's list of nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Listed {
    pub name: NodeName,
    pub roles: Roles,
    /// The address that other nodes connect to. `None` if no node needs to connect.
    pub address: Option<NodeAddress>,
    /// The serial numbers of the node's valid TLS certificates, oldest first.
    pub certificates: VecDeque<CertificateSerial>,
}

impl Listed {
    pub fn of(node: &Node) -> Self {
        let name = node.name.clone();
        let roles = node.roles.clone();
        Self { name, roles, address: node.address.clone(), certificates: node.certificates.clone() }
    }
}

impl Directory {
    pub fn of(state: &ClusterState) -> Self {
        let registry = &state.registry;
        let highest_node = registry.highest_node;
        let highest_serial = registry.highest_serial;
        let nodes = state.nodes.iter().map(|(&id, node)| (id, Listed::of(node))).collect();
        Self { nodes, highest_node, highest_serial }
    }

    /// Whether a peer that presents this node ID and certificate serial is a current member of the cluster.
    pub fn peer_status(&self, node: NodeId, serial: CertificateSerial) -> PeerStatus {
        let certificates = self.nodes.get(&node).map(|node| &node.certificates);
        PeerStatus::of(certificates, node, serial, self.highest_node, self.highest_serial)
    }

    /// The servers that have an address.
    pub fn servers(&self) -> impl Iterator<Item = (NodeId, &NodeAddress)> {
        let servers = self.nodes.iter().filter(|(_, node)| node.roles.contains(&Role::Server));
        servers.filter_map(|(&id, node)| Some((id, node.address.as_ref()?)))
    }
}

/// One server's view of which node is the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderHint {
    /// The Raft term that the reporting server is in.
    pub term: u64,
    /// The Raft leader that the reporting server follows, or the server itself if it leads. `None` during an election.
    pub leader: Option<NodeId>,
}

/// The leader that a majority of all servers names. A single hint is not enough, because a partitioned leader may still
/// claim to lead.
pub fn agreed_leader(servers: usize, sightings: &[LeaderHint]) -> Option<NodeId> {
    let leader = likely_leader(sightings)?;
    let agree = sightings.iter().filter(|leader_hint| leader_hint.leader == Some(leader)).count();
    (agree > servers / 2).then_some(leader)
}

/// The Raft leader named by the server that reports the newest term.
pub fn likely_leader(sightings: &[LeaderHint]) -> Option<NodeId> {
    let named = sightings.iter().filter_map(|leader_hint| Some((leader_hint.term, leader_hint.leader?)));
    named.max_by_key(|(term, _)| *term).map(|(_, leader)| leader)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leader_hint(term: u64, leader: u64) -> LeaderHint {
        LeaderHint { term, leader: (leader > 0).then_some(NodeId(leader)) }
    }

    #[test]
    fn newer_term_outranks_partitioned_leader() {
        let hints = [leader_hint(4, 1), leader_hint(5, 2)];
        assert_eq!(likely_leader(&hints), Some(NodeId(2)));
        assert_eq!(agreed_leader(3, &hints), None);
        assert_eq!(
            agreed_leader(3, &[leader_hint(4, 1), leader_hint(5, 2), leader_hint(5, 2)]),
            Some(NodeId(2))
        );
    }

    #[test]
    fn majority_counts_all_servers_not_only_responders() {
        assert_eq!(agreed_leader(5, &[leader_hint(4, 1), leader_hint(4, 1)]), None);
        assert_eq!(agreed_leader(4, &[leader_hint(4, 1), leader_hint(4, 1)]), None);
        assert_eq!(agreed_leader(3, &[leader_hint(4, 1), leader_hint(4, 1)]), Some(NodeId(1)));
        assert_eq!(agreed_leader(1, &[leader_hint(4, 1)]), Some(NodeId(1)));
    }

    #[test]
    fn election_has_no_leader_unless_hinted() {
        assert_eq!(likely_leader(&[]), None);
        assert_eq!(likely_leader(&[leader_hint(7, 0), leader_hint(7, 0)]), None);
        assert_eq!(likely_leader(&[leader_hint(7, 0), leader_hint(6, 3)]), Some(NodeId(3)));
    }
}
