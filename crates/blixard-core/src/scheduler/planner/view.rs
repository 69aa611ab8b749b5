//! Builds the scheduler's cached view of hosts and VMs from the cluster state, in full or incrementally.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use blixard_model::{NodeId, VmId};

use super::{Known, Planner, rank};
use crate::model::{ClusterState, Generation, Subject, Usage, Vm};
use crate::scheduler::requirements::VmRequirements;
use crate::scheduler::rules::host;

impl Planner {
    /// Updates the planner's cached view from the cluster events since the last call.
    pub(super) fn follow(&mut self, state: &ClusterState) {
        for id in std::mem::take(&mut self.tentative) {
            self.refresh_vm(state, &id);
        }
        let revision = state.applied.revision();
        if revision == self.seen {
            return;
        }
        let Ok(events) = state.events_after(self.seen) else { return self.rebuild(state) };
        if revision < self.seen {
            return self.rebuild(state);
        }
        for event in events {
            match event.kind.subject() {
                Subject::Vm(id) => self.refresh_vm(state, id),
                Subject::Node(id) => self.refresh_node(state, id),
                Subject::Everything => return self.rebuild(state),
                Subject::Nothing => {}
            }
        }
        self.seen = revision;
        // Evict the cached scheduling requirements of VM generations that no longer exist.
        if self.shapes.len() > 2 * (state.specs.len() + state.settings.len()) + 16 {
            self.shapes
                .retain(|_, shapes| shapes.values().any(|requirements| Arc::strong_count(requirements) > 1));
        }
    }

    pub(super) fn rebuild(&mut self, state: &ClusterState) {
        *self = Self { seen: state.applied.revision(), ..Self::default() };
        for &id in state.nodes.keys() {
            self.refresh_node(state, id);
        }
        for id in state.disk_owners() {
            self.count_volumes(state, id);
        }
        for (id, vm) in &state.vms {
            self.know(state, id, vm);
        }
    }

    fn refresh_node(&mut self, state: &ClusterState, id: NodeId) {
        let Some(node) = state.nodes.get(&id) else {
            self.hosts.remove(&id);
            self.orders.update(|_, order| order.set(id, None));
            return;
        };
        let session = if host::admits(node).is_ok() { node.session.as_ref() } else { None };
        let host = self.hosts.entry(id).or_default();
        host.capacity = session.map(|session| session.facts.capacity());
        let hosts = &self.hosts;
        self.orders.update(|requirement, order| order.set(id, rank(hosts, state, requirement, id)));
    }

    pub(super) fn refresh_vm(&mut self, state: &ClusterState, id: &VmId) {
        self.forget(id);
        self.count_volumes(state, id);
        if let Some(vm) = state.vms.get(id) {
            self.know(state, id, vm);
        }
    }

    /// Recounts the usage of a VM's volumes on each host.
    fn count_volumes(&mut self, state: &ClusterState, id: &VmId) {
        let taken = volume_usage(state, id);
        for (node, was) in self.volumes.remove(id).into_iter().flatten() {
            if let Some(host) = self.hosts.get_mut(&node) {
                host.used = host.used.without(was);
            }
            self.unsorted.insert(node);
        }
        for (&node, &is) in &taken {
            if let Some(host) = self.hosts.get_mut(&node) {
                host.used = host.used.and(is);
            }
            self.unsorted.insert(node);
        }
        if !taken.is_empty() {
            self.volumes.insert(id.clone(), taken);
        }
    }

    /// Removes a VM from the planner's cached view.
    pub(in crate::scheduler) fn forget(&mut self, id: &VmId) {
        self.leave(id);
        if let Some(Known { requirements, tied, claims, .. }) = self.vms.remove(id) {
            self.claim_index.remove(id, &claims);
            self.pending.remove(&(Reverse(requirements.priority), Reverse(tied), id.clone()));
        }
    }

    fn know(&mut self, state: &ClusterState, id: &VmId, vm: &Vm) {
        let Some(generation) = vm.target_generation() else { return };
        let Some(requirements) = self.requirements(state, generation) else { return };
        let host = vm.run.host();
        let takes = state.usage_of(id, vm);
        let devices = state.devices_of(vm);
        let tied = state.target_spec(vm).is_some_and(|spec| state.volumes_on(id, spec).is_some());
        if host.is_none() && vm.wanted() {
            self.pending.insert((Reverse(requirements.priority), Reverse(tied), id.clone()));
        }
        if let Some(node) = host {
            self.affinity_index.add(id, node, &requirements.labels, vm.rollout.group.as_ref());
            if let Some(host) = self.hosts.get_mut(&node) {
                host.used = host.used.and(takes);
            }
            self.unsorted.insert(node);
        }
        let group = vm.rollout.group.clone();
        let mut claims = state.host_claims_of(vm);
        claims.extend(requirements.claims.iter().cloned());
        self.claim_index.add(id, &claims);
        self.vms.insert(id.clone(), Known { host, takes, devices, claims, requirements, tied, group });
    }

    pub(in crate::scheduler) fn requirements(
        &mut self,
        state: &ClusterState,
        generation: &Generation,
    ) -> Option<Arc<VmRequirements>> {
        let key = (generation.spec, generation.settings);
        let known = self.shapes.get(&key).and_then(|shapes| shapes.get(&generation.system));
        if let Some(requirements) = known {
            return Some(Arc::clone(requirements));
        }
        let requirements =
            Arc::new(VmRequirements::of(state, generation, state.specs.get(&generation.spec)?));
        let shapes = self.shapes.entry(key).or_default();
        shapes.insert(generation.system.clone(), Arc::clone(&requirements));
        Some(requirements)
    }
}

/// The disk usage of a VM's volumes and snapshots per host, including abandoned ones, and what its move has reserved. The
/// VM may have been deleted.
fn volume_usage(state: &ClusterState, id: &VmId) -> BTreeMap<NodeId, Usage> {
    let mut taken: BTreeMap<NodeId, Usage> =
        state.data.pending_move(id).map(|(_, moved)| (moved.to, moved.reserved)).into_iter().collect();
    for (node, disk_mib) in state.disk_use_of(id) {
        let on = taken.entry(node).or_default();
        *on = on.and(Usage { disk_mib, ..Usage::default() });
    }
    taken
}
