//! Converts nodes to their client API form.

use std::collections::BTreeMap;

use blixard_core::model::{ClusterState, Departure, Eligibility, Node, Presence, Usage};
use blixard_model::NodeId;

use super::{facts_to, role_to};
use crate::v1;

/// The VMs and volumes on one host.
#[derive(Debug, Clone, Copy, Default)]
pub struct HostLoad {
    /// The number of placed VMs.
    pub vms: u64,
    /// The allocated resources.
    pub used: Usage,
}

/// The loads of all hosts that have VMs or volumes. The cost does not grow with the number of hosts.
pub fn host_loads(state: &ClusterState) -> BTreeMap<NodeId, HostLoad> {
    let used = state.usage_by_host().into_iter();
    let mut loads: BTreeMap<_, _> = used.map(|(host, used)| (host, HostLoad { vms: 0, used })).collect();
    for host in state.vms.values().filter_map(|vm| vm.run.host()) {
        loads.entry(host).or_default().vms += 1;
    }
    loads
}

/// Converts a node to its client API form.
pub fn node_view(state: &ClusterState, id: NodeId, node: &Node) -> v1::Node {
    node_view_with(state, id, node, host_loads(state).remove(&id).unwrap_or_default())
}

/// Like [`node_view`], for lists, which call [`host_loads`] only once.
pub fn node_view_with(state: &ClusterState, id: NodeId, node: &Node, load: HostLoad) -> v1::Node {
    let HostLoad { vms, used } = load;
    v1::Node {
        id: id.0,
        name: node.name.to_string(),
        roles: node.roles.iter().map(|&role| role_to(role).into()).collect(),
        state: listed_state(state, node).into(),
        facts: node.session.as_ref().map(|session| {
            let mut facts = facts_to(&session.facts);
            if let Some(terms) = &mut facts.terms {
                terms.labels = node.labels().map(|(key, value)| (key.clone(), value.clone())).collect();
            }
            facts
        }),
        vms,
        used_memory_mib: used.memory_mib,
        used_vcpus: used.vcpus,
        used_disk_mib: used.disk_mib,
        address: node.address.as_ref().map_or_default(ToString::to_string),
        boot_id: node.session.as_ref().map_or_default(|session| session.boot.clone()),
        // Raft membership and heartbeats are not part of the cluster state, so the caller fills them in.
        member: None,
        leads: false,
        last_seen_ms: None,
    }
}

/// The state to show for a node. A node that a recovery has excluded is shown as lost, even before its heartbeat
/// timeout has passed.
fn listed_state(state: &ClusterState, node: &Node) -> v1::NodeState {
    let is_lost = state.is_cut_off(node) && node.departure == Departure::NotRequested;
    if is_lost { v1::NodeState::Lost } else { node_state(node) }
}

/// Returns the lifecycle state of a node.
pub fn node_state(node: &Node) -> v1::NodeState {
    match (node.departure, node.presence, node.eligibility) {
        (Departure::Requested, ..) => v1::NodeState::Leaving,
        (_, Presence::Lost | Presence::DeclaredLost, _) => v1::NodeState::Lost,
        (.., Eligibility::Draining { .. }) => v1::NodeState::Draining,
        (.., Eligibility::Cordoned) => v1::NodeState::Cordoned,
        (.., Eligibility::Open) if node.session.is_some() => v1::NodeState::Ready,
        (.., Eligibility::Open) => v1::NodeState::Joining,
    }
}
