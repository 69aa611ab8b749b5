//! Keeps a VM pending while the cluster network has no address for it.
//!
//! A deployment checks that the range is large enough, but a rollback does not. It can return to a generation that was
//! deployed while the network was disabled, and `apply` would place that VM without an address.

use std::collections::BTreeSet;

use blixard_model::VmId;
use blixard_model::network::AddressRange;

use super::Planner;
use crate::model::ClusterState;

impl Planner {
    /// The cluster's range, if the VM needs an address from it and none is left after the planned placements.
    pub(super) fn exhausted_range(&self, state: &ClusterState, id: &VmId) -> Option<AddressRange> {
        let network = &state.network;
        let range = network.range?;
        let free = usize::try_from(range.capacity())
            .ok()?
            .saturating_sub(network.addresses.len() + network.tunnels.len());
        let lacks_address = |id: &VmId| state.vms.get(id).is_some_and(|vm| state.lacks_address(id, vm));
        if free > self.tentative.len() || !lacks_address(id) {
            return None;
        }
        let planned: BTreeSet<&VmId> =
            self.tentative.iter().filter(|other| *other != id && lacks_address(other)).collect();
        (planned.len() >= free).then_some(range)
    }
}
