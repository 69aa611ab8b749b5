//! Limits what a host accepts from the nodes that may have missed a change of the map.
//!
//! Such a node may still forward published ports and run its proxy, with the rules from before its daemon stopped. It would then
//! skip a new guard, and serve a port that is no longer published.

use std::collections::BTreeSet;

use blixard_model::{NodeId, Revision, VmId};

use super::map::NetworkMap;
use super::plan::{PROBE_LINKS, TUNNEL_LINK};
use super::table::list;
use crate::model::{ClusterState, Event, EventKind, Node, Presence};

/// Whether the node is lost, or a deployment has changed something since its daemon was stopped. A mere restart interrupts nothing.
pub(super) fn is_stale(state: &ClusterState, node: &Node) -> bool {
    let daemon = node.session.as_ref().map(|session| session.daemon);
    let stopped = node.extension.filter(|extension| Some(extension.daemon) == daemon);
    node.presence != Presence::Present || stopped.is_some_and(|stopped| is_redeployed(state, stopped.since))
}

fn is_redeployed(state: &ClusterState, since: Revision) -> bool {
    let changes_vm = |event: &Event| {
        matches!(
            event.kind,
            EventKind::GenerationAdded { .. } | EventKind::Rollback { .. } | EventKind::Rollout { .. }
        )
    };
    state.ingress.revision > since
        || state.events_after(since).ok().is_none_or(|mut events| events.any(changes_vm))
}

/// The rule for the host's forward chain. It leaves a stale node the ports that are open to everyone. Empty if no node is stale.
pub(super) fn rule(map: &NetworkMap, node: NodeId) -> String {
    let stale = map.nodes.iter().filter(|(id, other)| **id != node && other.is_stale);
    let stale = list(stale.filter_map(|(_, other)| Some(other.tunnel.as_ref()?.address)));
    if stale.is_empty() {
        return stale;
    }
    let guarded = guarded_workloads(map);
    let mut open = BTreeSet::new();
    for (id, vm) in map.vms.iter().filter(|(_, vm)| vm.node == Some(node)) {
        open.extend(
            vm.published.iter().map(|port| format!("{} . {} . {}", vm.address, port.protocol, port.port)),
        );
        if !guarded.contains(vm.workload(id)) {
            open.extend(vm.served.values().map(|port| format!("{} . tcp . {port}", vm.address)));
        }
    }
    let except = if open.is_empty() {
        String::new()
    } else {
        format!(" ip daddr . meta l4proto . th dport != {{ {} }}", list(open))
    };
    // The probes of the firewall have another node's address too.
    let [_, receiver] = PROBE_LINKS;
    format!(
        "iifname \"{TUNNEL_LINK}\" oifname != \"{receiver}\" ip saddr {{ {stale} }} ct direction original{except} goto end\n"
    )
}

fn guarded_workloads(map: &NetworkMap) -> BTreeSet<&VmId> {
    let sites = map.sites.values().filter(|site| !site.clients.is_empty()).map(|site| &site.workload);
    let routes = map.sites.values().flat_map(|site| &site.routes);
    let routes = routes
        .filter(|route| !route.clients.is_empty() || route.http.auth.is_some() || !route.guards.is_empty());
    sites.chain(routes.map(|route| &route.workload)).collect()
}

#[cfg(test)]
mod tests {
    use super::super::plan::example;
    use super::*;

    #[test]
    fn stale_node_reaches_only_what_is_published() {
        let mut map = example();
        assert_eq!(rule(&map, NodeId(1)), "");
        map.nodes.get_mut(&NodeId(2)).unwrap().is_stale = true;
        assert!(rule(&map, NodeId(1)).contains("{ 10.213.0.102 } ct direction original ip daddr . meta l4proto . th dport != { 10.213.0.2 . tcp . 80 }"));
        map.vms.values_mut().for_each(|vm| vm.published.clear());
        assert!(rule(&map, NodeId(1)).ends_with("ct direction original goto end\n"));
        assert!(rule(&map, NodeId(1)).contains(&format!("oifname != \"{}\"", PROBE_LINKS[1])));
    }
}
