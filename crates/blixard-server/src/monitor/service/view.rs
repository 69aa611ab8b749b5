//! The rows and totals that several lists show.

use blixard_api::v1::{Allocation, VmSummary};
use blixard_convert::vm_status_to;
use blixard_core::model::{Node, Role, Usage};
use blixard_core::problems::{ClusterView, VmRow};

pub(super) fn summary(view: &ClusterView<'_>, row: &VmRow<'_>) -> VmSummary {
    let (state, VmRow { id, vm, status, host_down, .. }) = (view.state, *row);
    let resources = state.target_spec(vm).map(|spec| &spec.resources);
    let node = vm.run.host().or(vm.last_host).and_then(|node| state.nodes.get(&node));
    VmSummary {
        vm: id.to_string(),
        status: vm_status_to(status).into(),
        node: node.map_or_default(|node| node.name.to_string()),
        reason: view.reason(row),
        generation: vm.target.0,
        memory_mib: resources.map_or(0, |resources| resources.memory_mib),
        vcpus: resources.map_or(0, |resources| resources.vcpus.into()),
        address: state.address_in_use(id).map_or_default(|address| address.to_string()),
        host_down,
    }
}

/// The capacity of one or more hosts, and how much of it is allocated.
#[derive(Default)]
pub(super) struct Allocations {
    pub(super) memory_mib: Allocation,
    pub(super) vcpus: Allocation,
    pub(super) disk_mib: Allocation,
}

impl Allocations {
    /// Only a host whose daemon has connected has any capacity.
    pub(super) fn add(&mut self, node: &Node, used: Usage) {
        let Some(session) = node.session.as_ref().filter(|_| node.roles.contains(&Role::Host)) else {
            return;
        };
        let capacity = session.facts.capacity();
        for (sum, allocated, capacity) in [
            (&mut self.memory_mib, used.memory_mib, capacity.memory_mib),
            (&mut self.vcpus, used.vcpus, capacity.vcpus),
            (&mut self.disk_mib, used.disk_mib, capacity.disk_mib.unwrap_or(0)),
        ] {
            sum.allocated = sum.allocated.saturating_add(allocated);
            sum.capacity = sum.capacity.saturating_add(capacity);
        }
    }
}
