//! The cluster's totals, and the problems that need attention.

use blixard_api::v1::{ClusterHealth, ClusterHealthRequest};
use blixard_core::problems::{self, ClusterView, Measurements, VmRow, is_lost};
use blixard_core::status::vm::VmStatus;
use blixard_model::NodeId;

use super::Allocations;

const PROBLEMS_MAX: usize = 50;

pub(super) fn health(
    view: &ClusterView<'_>,
    measured: &Measurements,
    leader: Option<NodeId>,
    request: ClusterHealthRequest,
) -> ClusterHealth {
    let state = view.state;
    let used = state.usage_by_host();
    let mut total = Allocations::default();
    for (id, node) in state.nodes.iter().filter(|(_, node)| !is_lost(view.state, node)) {
        total.add(node, used.get(id).copied().unwrap_or_default());
    }
    let vms: Vec<_> = view.vms().collect();
    let stopped = problems::stopped_vms(view, measured);
    let is_healthy = |row: &&VmRow<'_>| {
        !row.host_down
            && !stopped.contains(row.id)
            && (row.status == VmStatus::Healthy || row.status == VmStatus::Running && state.is_task(row.vm))
    };
    let is_idle = |row: &&VmRow<'_>| matches!(row.status, VmStatus::Stopped | VmStatus::Succeeded);
    let lacks_copy = |row: &&VmRow<'_>| {
        let has_local_share = state.target_share_pin(row.id).is_some();
        let has_local_volume = state.volumes_of(row.id).any(|(_, volume)| volume.rbd.is_none());
        !state.is_backed_up(row.id) && (has_local_volume || has_local_share)
    };
    let problems = problems::derive(view, measured).open;
    let silent_nodes = match view.observed.stale {
        Some(_) => view.observed.silent.iter().map(|node| state.name_of(*node)).collect(),
        None => Vec::new(),
    };
    let limit = if request.all_problems { usize::MAX } else { PROBLEMS_MAX };
    ClusterHealth {
        stale: view.observed.stale.clone().unwrap_or_default(),
        leader: leader.map_or_default(|leader| state.name_of(leader)),
        nodes: state.nodes.len() as u64,
        nodes_down: state.nodes.keys().filter(|id| view.is_down(**id)).count() as u64,
        vms: vms.len() as u64,
        vms_healthy: vms.iter().filter(is_healthy).count() as u64,
        vms_idle: vms.iter().filter(is_idle).count() as u64,
        vms_without_copy: vms.iter().filter(lacks_copy).count() as u64,
        memory_mib: Some(total.memory_mib),
        vcpus: Some(total.vcpus),
        disk_mib: Some(total.disk_mib),
        problems_total: problems.len() as u64,
        problems: problems.into_iter().take(limit).map(blixard_convert::problem_view).collect(),
        stopped_vms: stopped.iter().map(ToString::to_string).collect(),
        silent_nodes,
        revision: state.applied.revision().0,
    }
}
