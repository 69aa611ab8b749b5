//! An incremental index of the VMs that may concern each host, and of the VMs that use each closure.
//!
//! The index is derived from the state, so that a grant does not need a scan of all VMs. A VM starts to concern a host
//! only through a placement or a standby copy, and gains a closure only through a new generation. Each of these emits
//! an event, so following the events misses nothing. If events have expired, the index is rebuilt. A property test
//! compares a followed index with a rebuilt one.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::{ClosureRef, NodeId, Revision, Sha256Hash, VmId};

use crate::model::{ClusterState, Subject};

/// An index from each host to the VMs that concern it, and from each Nix closure to the VMs that use it.
#[derive(Debug, Default)]
pub struct Index {
    /// The newest revision of the cluster state that the index includes.
    seen: Revision,
    hosts: BTreeMap<NodeId, BTreeSet<VmId>>,
    /// The VMs that may use each closure, keyed by closure digest.
    closures: BTreeMap<Sha256Hash, BTreeSet<VmId>>,
    vms: BTreeMap<VmId, Known>,
}

/// The hosts and closures under which one VM is listed in the index.
#[derive(Debug, Default, PartialEq, Eq)]
struct Known {
    hosts: BTreeSet<NodeId>,
    closures: BTreeSet<Sha256Hash>,
}

/// The hosts whose VM assignments may have changed since the index was last updated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AffectedHosts {
    Hosts(BTreeSet<NodeId>),
    All,
}

impl Index {
    /// Builds the index from the cluster state.
    pub fn of(state: &ClusterState) -> Self {
        let mut index = Self::default();
        index.rebuild(state);
        index
    }

    /// Updates the index of hosts and their VMs from the cluster events since the last call.
    pub fn follow(&mut self, state: &ClusterState) -> AffectedHosts {
        let revision = state.applied.revision();
        let events = match state.events_after(self.seen) {
            Ok(events) if revision >= self.seen => events,
            _ => return self.rebuild(state),
        };
        let mut touched = BTreeSet::new();
        for event in events {
            match event.kind.subject() {
                Subject::Vm(id) => self.reindex(state, id, &mut touched),
                Subject::Node(node) => drop(touched.insert(node)),
                Subject::Everything => return self.rebuild(state),
                Subject::Nothing => {}
            }
        }
        self.seen = revision;
        AffectedHosts::Hosts(touched)
    }

    /// The VMs that may appear in a host's assignments.
    pub(super) fn vms_of(&self, host: NodeId) -> impl Iterator<Item = &VmId> {
        self.hosts.get(&host).into_iter().flatten()
    }

    /// The VMs that may use a closure.
    pub(super) fn vms_with(&self, closure: &ClosureRef) -> impl Iterator<Item = &VmId> {
        self.closures.get(&closure.closure_digest).into_iter().flatten()
    }

    fn rebuild(&mut self, state: &ClusterState) -> AffectedHosts {
        *self = Self { seen: state.applied.revision(), ..Self::default() };
        for id in state.vms.keys().chain(state.disk_owners()) {
            self.reindex(state, id, &mut BTreeSet::new());
        }
        AffectedHosts::All
    }

    /// Updates a VM's entries in the index, and adds its previous and current hosts to `touched`.
    fn reindex(&mut self, state: &ClusterState, id: &VmId, touched: &mut BTreeSet<NodeId>) {
        let before = self.vms.remove(id).unwrap_or_default();
        let now = Known::of(state, id);
        touched.extend(before.hosts.iter().chain(&now.hosts));
        exchange(&mut self.hosts, id, &before.hosts, &now.hosts);
        exchange(&mut self.closures, id, &before.closures, &now.closures);
        if now != Known::default() {
            self.vms.insert(id.clone(), now);
        }
    }
}

impl Known {
    fn of(state: &ClusterState, id: &VmId) -> Self {
        let working = state.data.operations.get(id).and_then(|operation| operation.node);
        let target = state.data.pending_move(id).map(|(_, moved)| moved.to);
        let hosts = state.disk_use_of(id).map(|(node, _)| node).chain(working).chain(target).collect();
        let mut known = Self { hosts, ..Self::default() };
        if let Some(vm) = state.vms.get(id) {
            known.hosts.extend([vm.run.host(), vm.last_host, vm.came_from].into_iter().flatten());
            known.hosts.extend(vm.standbys.iter().map(|standby| standby.node));
            known.closures =
                vm.generations.values().map(|generation| generation.closure.closure_digest).collect();
        }
        known
    }
}

/// Updates an index, so that a VM is listed under the keys in `now` and no longer under those in `before`.
fn exchange<K: Ord + Copy>(
    index: &mut BTreeMap<K, BTreeSet<VmId>>,
    id: &VmId,
    before: &BTreeSet<K>,
    now: &BTreeSet<K>,
) {
    for key in before.difference(now) {
        if let Some(vms) = index.get_mut(key) {
            vms.remove(id);
            if vms.is_empty() {
                index.remove(key);
            }
        }
    }
    for &key in now.difference(before) {
        index.entry(key).or_default().insert(id.clone());
    }
}
