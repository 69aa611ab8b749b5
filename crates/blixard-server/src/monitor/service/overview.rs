//! Pages of nodes and of VMs. Problems come first, and names order the rest.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use blixard_api::v1::{NodeOverview, OverviewRequest, OverviewResponse, SearchVmsRequest, SearchVmsResponse};
use blixard_convert::{HostLoad, host_loads, node_view_with, vm_status_to};
use blixard_core::model::{ClusterState, Node};
use blixard_core::ports::consensus::RaftStatus;
use blixard_core::problems::{ClusterView, VmRow};
use blixard_model::{Definition, Domain, NodeId, VmId};
use tonic::Status;

use super::{Allocations, summary};
use super::{Search, page};
use crate::Caller;
use crate::cluster::service::{find, listed_node};

const VMS_PER_NODE: usize = 24;

struct NodeRow<'a> {
    id: NodeId,
    node: &'a Node,
    /// The matching VMs.
    vms: Vec<VmRow<'a>>,
}

pub(super) fn nodes(
    view: &ClusterView<'_>,
    raft: &RaftStatus,
    caller: &Caller,
    request: &OverviewRequest,
) -> Result<OverviewResponse, Status> {
    let search = Search::new(&request.search)?;
    let mut placed = BTreeMap::<_, Vec<_>>::new();
    for row in view.vms() {
        placed.entry(row.vm.run.host()).or_default().push(row);
    }
    let mut rows = Vec::new();
    for (&id, node) in &view.state.nodes {
        let mut vms = placed.remove(&Some(id)).unwrap_or_default();
        let is_match = node_matches(&search, node);
        vms.retain(|row| is_match || vm_matches(view, &search, row));
        if is_match || !vms.is_empty() {
            rows.push(NodeRow { id, node, vms });
        }
    }
    rows.sort_by_cached_key(|row| {
        let problem = row.vms.iter().filter_map(|vm| vm.problem).chain(view.disk_problem(row.id)).max();
        (Reverse((view.is_down(row.id), problem)), &row.node.name)
    });
    let total = rows.len() as u64;
    let loads = host_loads(view.state);
    let nodes = page(rows, request.offset, request.limit)
        .map(|row| node_overview(view, raft, caller, loads.get(&row.id).copied().unwrap_or_default(), row));
    Ok(OverviewResponse { nodes: nodes.collect(), total })
}

fn node_matches(search: &Search, node: &Node) -> bool {
    let mut labels = node.labels();
    search.occurs_in(&node.name)
        || labels.any(|(key, value)| search.occurs_in(&format_args!("{key}={value}")))
}

pub(super) fn vm_matches(view: &ClusterView<'_>, search: &Search, row: &VmRow<'_>) -> bool {
    if let Some(tenant) = &search.tenant {
        return row.id.tenant() == tenant;
    }
    let state = view.state;
    let spec_matches = |spec: &Definition| {
        let mut ports = spec.ports.values().flat_map(|port| [Some(port.port), port.publish]);
        spec.labels.iter().any(|(key, value)| search.occurs_in(&format_args!("{key}={value}")))
            || search.port.is_some() && ports.any(|port| port == search.port)
    };
    search.occurs_in(row.id)
        || search.status == Some(vm_status_to(row.status))
        || search.address.is_some() && state.address_in_use(row.id) == search.address
        || state.target_spec(row.vm).is_some_and(spec_matches)
        || domains(state, row.vm.rollout.group.as_ref().unwrap_or(row.id))
            .any(|domain| search.occurs_in(domain))
}

/// The domains of a group, or of a VM that is in none.
fn domains<'a>(state: &'a ClusterState, workload: &VmId) -> impl Iterator<Item = &'a Domain> + use<'a> {
    state.ingress.routes.get(workload).into_iter().flat_map(BTreeMap::values).flat_map(|route| &route.domains)
}

fn node_overview(
    view: &ClusterView<'_>,
    raft: &RaftStatus,
    caller: &Caller,
    load: HostLoad,
    NodeRow { id, node, mut vms }: NodeRow<'_>,
) -> NodeOverview {
    let mut allocations = Allocations::default();
    allocations.add(node, load.used);
    vms.sort_by_key(|row| Reverse(row.problem));
    NodeOverview {
        node: Some(listed_node(node_view_with(view.state, id, node, load), raft, caller)),
        down: view.is_down(id),
        vms: vms.iter().take(VMS_PER_NODE).map(|row| summary(view, row)).collect(),
        vms_total: vms.len() as u64,
        memory_mib: Some(allocations.memory_mib),
        vcpus: Some(allocations.vcpus),
        disk_mib: Some(allocations.disk_mib),
    }
}

pub(super) fn vms(view: &ClusterView<'_>, request: &SearchVmsRequest) -> Result<SearchVmsResponse, Status> {
    let search = Search::new(&request.search)?;
    let host = (!request.node.is_empty()).then(|| find(view.state, &request.node)).transpose()?;
    let matches = |row: &VmRow<'_>| vm_matches(view, &search, row);
    let mut rows: Vec<_> =
        view.vms().filter(|row| host.is_none() || row.vm.run.host() == host).filter(matches).collect();
    rows.sort_by_key(|row| Reverse(row.urgency()));
    let total = rows.len() as u64;
    let vms = page(rows, request.offset, request.limit).map(|row| summary(view, &row)).collect();
    Ok(SearchVmsResponse { vms, total })
}
