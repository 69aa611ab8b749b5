//! What would be if: trying places for a vm that is somewhere, without its being moved.

use std::collections::BTreeMap;
use std::sync::Arc;

use blixard_types::{NodeId, VmId};

use super::Planner;
use crate::scheduler::WaitingOn;
use crate::scheduler::affinity::AffinityIndex;
use crate::scheduler::filter::Gate;
use crate::scheduler::rebalance::plan::{Share, leaving};
use crate::scheduler::requirements::VmRequirements;
use crate::state_machine::state::{ClusterState, Usage};

impl Planner {
    pub(in crate::scheduler) fn affinity_index(&self) -> &AffinityIndex {
        &self.affinity_index
    }

    pub(in crate::scheduler) fn requirements_of(&self, id: &VmId) -> Option<Arc<VmRequirements>> {
        self.vms.get(id).map(|known| Arc::clone(&known.requirements))
    }

    /// What is counted of a vm on its host: more than it is to take, while something larger runs.
    pub(in crate::scheduler) fn takes_of(&self, id: &VmId) -> Option<Usage> {
        self.vms.get(id).map(|known| known.takes)
    }

    /// How full the memory of each host is that takes vms.
    pub(in crate::scheduler) fn shares(&self) -> BTreeMap<NodeId, Share> {
        let share = |&node: &NodeId| Some((node, self.share_with(node, |used| used)?));
        self.hosts.keys().filter_map(share).collect()
    }

    /// How full a host would be with another use of it.
    pub(in crate::scheduler) fn share_with(
        &self,
        node: NodeId,
        change: impl FnOnce(Usage) -> Usage,
    ) -> Option<Share> {
        let host = self.hosts.get(&node)?;
        let capacity = host.capacity?;
        Some(Share::of(change(host.used).memory_mib, capacity.memory_mib))
    }

    /// Whether this has room on a host once so much of it is free.
    pub(in crate::scheduler) fn fits_without(&self, node: NodeId, freed: Usage, takes: Usage) -> bool {
        let Some(host) = self.hosts.get(&node) else { return false };
        host.capacity.is_some_and(|capacity| capacity.fits(host.used.without(freed), takes).is_ok())
    }

    /// Asks something while a vm is on no host, and puts it back.
    pub(in crate::scheduler) fn aside<T>(&mut self, id: &VmId, ask: impl FnOnce(&mut Self) -> T) -> T {
        let before = self.vms.get(id).and_then(|known| Some((known.host?, known.takes)));
        self.leave(id);
        let answer = ask(self);
        if let Some((node, takes)) = before {
            self.put(id, node, takes);
        }
        answer
    }

    /// The other host where a vm would go if it left its own for the sake of balance; it is there from now on, as far as this planner is
    /// concerned.
    pub(crate) fn would_leave(&mut self, state: &ClusterState, id: &VmId) -> Option<NodeId> {
        let (vm, from) = state.vms.get(id).and_then(|vm| Some((vm, vm.run.host()?)))?;
        let vm = leaving(vm, from);
        let chosen = self.aside(id, |planner| planner.choose(state, Gate::of(state), id, &vm));
        let other = chosen.map(|(node, _)| node).filter(|&node| node != from);
        other.inspect(|&node| self.relocate(id, node))
    }

    /// What a vm that is on a host would wait for if it had to leave it.
    pub(crate) fn refusals_aside(&mut self, state: &ClusterState, id: &VmId) -> Option<WaitingOn> {
        self.aside(id, |planner| planner.refusals(state, id))
    }

    /// Takes a vm to be on another host from now on.
    pub(in crate::scheduler) fn relocate(&mut self, id: &VmId, to: NodeId) {
        self.leave(id);
        self.take(id, to, Usage::default());
    }
}
