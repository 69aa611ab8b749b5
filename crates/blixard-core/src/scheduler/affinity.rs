//! An index of VM locations for affinity rules and for spreading replicas.

use std::collections::BTreeMap;

use blixard_model::{NodeId, VmId};

use super::requirements::Peers;

/// The hosts of placed VMs, by VM ID, by label and by group.
#[derive(Debug, Default)]
pub(super) struct AffinityIndex {
    vms: BTreeMap<VmId, NodeId>,
    /// Number of VMs on each host that carry a label, by the label's key and value.
    labels: BTreeMap<String, BTreeMap<String, BTreeMap<NodeId, usize>>>,
    /// The host of each placed replica, by group.
    groups: BTreeMap<VmId, BTreeMap<VmId, NodeId>>,
}

impl AffinityIndex {
    pub(super) fn add(
        &mut self,
        vm: &VmId,
        node: NodeId,
        labels: &BTreeMap<String, String>,
        group: Option<&VmId>,
    ) {
        if let Some(group) = group {
            self.groups.entry(group.clone()).or_default().insert(vm.clone(), node);
        }
        self.vms.insert(vm.clone(), node);
        for (key, value) in labels {
            let values = self.labels.entry(key.clone()).or_default();
            *values.entry(value.clone()).or_default().entry(node).or_default() += 1;
        }
    }

    pub(super) fn remove(
        &mut self,
        vm: &VmId,
        node: NodeId,
        labels: &BTreeMap<String, String>,
        group: Option<&VmId>,
    ) {
        if let Some(group) = group
            && let Some(replicas) = self.groups.get_mut(group)
        {
            replicas.remove(vm);
            if replicas.is_empty() {
                self.groups.remove(group);
            }
        }
        self.vms.remove(vm);
        for (key, value) in labels {
            let Some(values) = self.labels.get_mut(key) else { continue };
            let Some(hosts) = values.get_mut(value) else { continue };
            if let Some(count) = hosts.get_mut(&node) {
                *count = count.saturating_sub(1);
                if *count == 0 {
                    hosts.remove(&node);
                }
            }
            if hosts.is_empty() {
                values.remove(value);
            }
            if values.is_empty() {
                self.labels.remove(key);
            }
        }
    }

    /// The host of each placed replica of a group.
    pub(super) fn replica_hosts(&self, group: &VmId) -> impl Iterator<Item = NodeId> {
        self.groups.get(group).into_iter().flat_map(BTreeMap::values).copied()
    }

    /// Calls `visit` for each host that has any of the VMs that an affinity rule selects, with the number of those VMs.
    pub(super) fn each(&self, peers: &Peers, mut visit: impl FnMut(NodeId, usize)) {
        match peers {
            Peers::Named(vm) => {
                if let Some(&node) = self.vms.get(vm) {
                    visit(node, 1);
                }
            }
            Peers::Labelled(key, value) => {
                let hosts = self.labels.get(key).and_then(|values| values.get(value));
                hosts.into_iter().flatten().for_each(|(&node, &count)| visit(node, count));
            }
        }
    }
}
