//! What-if queries: tries other hosts for a placed VM without moving it.

use std::collections::BTreeMap;
use std::sync::Arc;

use blixard_model::definition::Strategy;
use blixard_model::{NodeId, VmId};

use super::Planner;
use crate::model::{ClusterState, Usage};
use crate::scheduler::affinity::AffinityIndex;
use crate::scheduler::choose::Rank;
use crate::scheduler::rebalance::plan::{Share, leaving};
use crate::scheduler::requirements::VmRequirements;
use crate::scheduler::rules::host::Gate;
use crate::scheduler::{filter, score};
use crate::vm::state::pending::RefusalReason;

impl Planner {
    pub(in crate::scheduler) fn affinity_index(&self) -> &AffinityIndex {
        &self.affinity_index
    }

    pub(in crate::scheduler) fn requirements_of(&self, id: &VmId) -> Option<Arc<VmRequirements>> {
        self.vms.get(id).map(|known| Arc::clone(&known.requirements))
    }

    /// The resources that the planner counts for a VM on its host. While an older, larger generation still runs, this
    /// is more than the new generation needs.
    pub(in crate::scheduler) fn takes_of(&self, id: &VmId) -> Option<Usage> {
        self.vms.get(id).map(|known| known.takes)
    }

    /// The memory utilisation of each host that accepts VMs.
    pub(in crate::scheduler) fn shares(&self) -> BTreeMap<NodeId, Share> {
        let share = |&node: &NodeId| Some((node, self.share_with(node, |used| used)?));
        self.hosts.keys().filter_map(share).collect()
    }

    /// A host's memory utilisation after `change` is applied to its usage.
    pub(in crate::scheduler) fn share_with(
        &self,
        node: NodeId,
        change: impl FnOnce(Usage) -> Usage,
    ) -> Option<Share> {
        let host = self.hosts.get(&node)?;
        let capacity = host.capacity?;
        Some(Share::of(change(host.used).memory_mib, capacity.memory_mib))
    }

    /// Whether the resources `takes` fit on a host once the resources `freed` are released.
    pub(in crate::scheduler) fn fits_without(&self, node: NodeId, freed: Usage, takes: Usage) -> bool {
        let Some(host) = self.hosts.get(&node) else { return false };
        host.capacity.is_some_and(|capacity| capacity.fits(host.used.without(freed), takes).is_ok())
    }

    /// Calls `ask` with the VM temporarily removed from its host in the planner's cached view.
    pub(in crate::scheduler) fn aside<T>(&mut self, id: &VmId, ask: impl FnOnce(&mut Self) -> T) -> T {
        let before = self.vms.get(id).and_then(|known| Some((known.host?, known.takes)));
        self.leave(id);
        let answer = ask(self);
        if let Some((node, takes)) = before {
            self.put(id, node, takes);
        }
        answer
    }

    /// The other host that a VM would move to in a rebalance. The VM is moved there in the planner's cached view.
    pub(crate) fn would_leave(&mut self, state: &ClusterState, id: &VmId) -> Option<NodeId> {
        let (vm, from) = state.vms.get(id).and_then(|vm| Some((vm, vm.run.host()?)))?;
        let vm = leaving(vm, from);
        let chosen = self.aside(id, |planner| planner.choose(state, Gate::of(state), id, &vm));
        let other = chosen.map(|(node, _)| node).filter(|&node| node != from);
        other.inspect(|&node| self.relocate(id, node))
    }

    /// The rank of a host as the target of a VM's move. The caller has checked the host's capacity.
    pub(in crate::scheduler) fn merit(
        &self,
        state: &ClusterState,
        id: &VmId,
        node: NodeId,
    ) -> Result<Rank, RefusalReason> {
        let host = state.nodes.get(&node).ok_or(RefusalReason::Role)?;
        let free_mib = self.free_mib(node);
        let Some((vm, known)) = state.vms.get(id).zip(self.vms.get(id)) else {
            return Ok(Rank::new(Strategy::Spread, free_mib, node));
        };
        let requirements = &known.requirements;
        filter::meets(host, &requirements.requirement)?;
        let points =
            score::points(state, &self.affinity_index, requirements, vm).remove(&node).unwrap_or_default();
        Ok(Rank::new(requirements.requirement.strategy, free_mib, node).with(points.total()))
    }

    /// Moves a VM to another host in the planner's cached view.
    pub(in crate::scheduler) fn relocate(&mut self, id: &VmId, to: NodeId) {
        self.leave(id);
        self.take(id, to, Usage::default());
    }
}
