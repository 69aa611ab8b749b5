//! Node names in certificates: `node-<id>.<cluster id>.blixard`.
//!
//! A client verifies this name instead of the address, so a node's address may change.

use blixard_model::{ClusterId, NodeId};

/// The domain that contains a cluster's node names.
pub(crate) fn cluster_domain(cluster: ClusterId) -> String {
    format!("{cluster}.blixard")
}

/// The DNS name that a node's certificate carries.
pub fn node_dns_name(node: NodeId, cluster: ClusterId) -> String {
    format!("node-{node}.{}", cluster_domain(cluster))
}

/// Parses a node's DNS name.
pub(crate) fn parse_node_dns_name(name: &str) -> Option<(NodeId, ClusterId)> {
    let (node, rest) = name.strip_prefix("node-")?.split_once('.')?;
    let parsed = (NodeId(node.parse().ok()?), rest.strip_suffix(".blixard")?.parse().ok()?);
    // Accept only the canonical DNS name, whose node ID has no leading zeros or sign.
    (node_dns_name(parsed.0, parsed.1) == name).then_some(parsed)
}
