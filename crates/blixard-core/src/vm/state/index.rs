//! The cluster's VMs by ID, with an index of the VMs on each host.
//!
//! The index is derived, so it is neither stored nor compared. Every mutable access removes the VMs that it can reach
//! from the index, and lookups check those VMs directly. A result therefore never depends on when the index was updated.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::fmt;
use std::ops::{Deref, DerefMut};

use blixard_model::{NodeId, VmId};
use serde::{Deserialize, Serialize};

use crate::model::Vm;

/// A map of VMs that finds the VMs of one host without visiting the others.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Vms {
    all: BTreeMap<VmId, Vm>,
    /// `None` after an access that may have changed any VM.
    #[serde(skip)]
    index: Option<HostIndex>,
}

#[derive(Clone, Default)]
struct HostIndex {
    hosts: BTreeMap<NodeId, BTreeSet<VmId>>,
    /// The VMs that may have changed since the last update. They are not in `hosts`.
    changed: BTreeSet<VmId>,
}

impl Vms {
    /// The VMs that are placed on a host, ordered by ID.
    pub fn on(&self, host: NodeId) -> Vec<(&VmId, &Vm)> {
        let is_there = |(_, vm): &(&VmId, &Vm)| vm.run.host() == Some(host);
        let Some(index) = &self.index else { return self.all.iter().filter(is_there).collect() };
        let none = BTreeSet::new();
        let candidates = index.hosts.get(&host).unwrap_or(&none).union(&index.changed);
        candidates.filter_map(|id| self.all.get_key_value(id)).filter(is_there).collect()
    }

    pub fn get_mut(&mut self, id: &VmId) -> Option<&mut Vm> {
        self.unindex(id);
        self.all.get_mut(id)
    }

    pub fn entry(&mut self, id: VmId) -> btree_map::Entry<'_, VmId, Vm> {
        self.unindex(&id);
        self.all.entry(id)
    }

    pub fn insert(&mut self, id: VmId, vm: Vm) -> Option<Vm> {
        self.unindex(&id);
        self.all.insert(id, vm)
    }

    pub fn remove(&mut self, id: &VmId) -> Option<Vm> {
        self.unindex(id);
        self.all.remove(id)
    }

    fn unindex(&mut self, id: &VmId) {
        let Some(index) = &mut self.index else { return };
        let host = self.all.get(id).and_then(|vm| vm.run.host());
        if let Some(vms) = host.and_then(|host| index.hosts.get_mut(&host)) {
            vms.remove(id);
        }
        index.changed.insert(id.clone());
    }

    /// Adds the changed VMs to the index, which keeps [`Self::on`] fast.
    pub(crate) fn update_index(&mut self) {
        let all = &self.all;
        let everything = || HostIndex { changed: all.keys().cloned().collect(), ..HostIndex::default() };
        let index = self.index.get_or_insert_with(everything);
        for id in std::mem::take(&mut index.changed) {
            if let Some(host) = all.get(&id).and_then(|vm| vm.run.host()) {
                index.hosts.entry(host).or_default().insert(id);
            }
        }
    }
}

impl Deref for Vms {
    type Target = BTreeMap<VmId, Vm>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

impl DerefMut for Vms {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.index = None;
        &mut self.all
    }
}

impl<'a> IntoIterator for &'a Vms {
    type Item = (&'a VmId, &'a Vm);
    type IntoIter = btree_map::Iter<'a, VmId, Vm>;

    fn into_iter(self) -> Self::IntoIter {
        self.all.iter()
    }
}

impl PartialEq for Vms {
    fn eq(&self, other: &Self) -> bool {
        self.all == other.all
    }
}

impl Eq for Vms {}

impl fmt::Debug for Vms {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.all.fmt(out)
    }
}

#[cfg(test)]
mod tests {
    use blixard_model::Epoch;

    use super::*;
    use crate::fixture::{Cluster, place, spec, vm};
    use crate::model::{Phase, Run};

    fn names(vms: &Vms, host: u64) -> Vec<&str> {
        vms.on(NodeId(host)).into_iter().map(|(id, _)| id.name().as_str()).collect()
    }

    fn placed() -> Vms {
        let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
        for (name, host) in [("a", 1), ("b", 2), ("c", 1)] {
            cluster.deploy(name, name, spec(100));
            cluster.ok(place(name, host, 1));
        }
        cluster.state.vms
    }

    #[test]
    fn apply_leaves_no_vm_to_scan() {
        let index = placed().index.unwrap();

        assert!(index.changed.is_empty());
        assert_eq!(index.hosts[&NodeId(2)], [vm("b")].into());
    }

    #[test]
    fn every_change_is_visible_before_and_after_an_update() {
        const SECOND: Run = Run::Placed { node: NodeId(2), epoch: Epoch(2), phase: Phase::Assigned };
        let check = |change: fn(&mut Vms), first: &[&str], second: &[&str]| {
            let mut vms = placed();
            change(&mut vms);
            assert_eq!([names(&vms, 1), names(&vms, 2)], [first, second]);
            vms.update_index();
            assert_eq!([names(&vms, 1), names(&vms, 2)], [first, second]);
        };
        check(|vms| vms.get_mut(&vm("a")).unwrap().run = SECOND, &["c"], &["a", "b"]);
        check(|vms| _ = vms.entry(vm("a")).and_modify(|vm| vm.run = SECOND), &["c"], &["a", "b"]);
        check(|vms| drop(vms.remove(&vm("c"))), &["a"], &["b"]);
        check(|vms| drop(vms.insert(vm("c"), vms[&vm("b")].clone())), &["a"], &["b", "c"]);
        check(|vms| vms.values_mut().for_each(|vm| vm.run = SECOND), &[], &["a", "b", "c"]);
        check(|vms| *vms = serde_json::from_value(serde_json::json!(vms)).unwrap(), &["a", "c"], &["b"]);
    }
}
