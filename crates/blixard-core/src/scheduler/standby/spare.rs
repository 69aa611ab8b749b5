//! Spare copies, for VMs that have no failover to prepare: tasks, and VMs that are not placed.
//!
//! Such a VM needs its closure at its next start, which may come while the node that built it is off.

use std::collections::BTreeSet;

use blixard_model::{NodeId, VmId};

use super::locations::holders;
use crate::model::{ClusterState, Deletion, Desired, Eligibility, Node, Presence, Role, Vm};

/// Whether a node is up, and is not expected to go down.
fn stays(node: &Node) -> bool {
    node.presence == Presence::Present && !matches!(node.eligibility, Eligibility::Draining { .. })
}

/// Whether a node can be asked to keep a copy.
pub(crate) fn can_keep(state: &ClusterState, node: NodeId) -> bool {
    let can = |node: &Node| stays(node) && node.roles.contains(&Role::Host) && node.session.is_some();
    state.nodes.get(&node).is_some_and(can)
}

/// The nodes that stay up, and have the VM's closure or are about to start the VM.
pub(crate) fn lasting_holders(state: &ClusterState, vm: &Vm) -> BTreeSet<NodeId> {
    let all = holders(state, vm).into_iter().chain(vm.run.host());
    all.filter(|node| state.nodes.get(node).is_some_and(stays)).collect()
}

/// The only host on which the VM can run, if its volumes tie it to one.
pub(crate) fn pinned_to(state: &ClusterState, id: &VmId, vm: &Vm) -> Option<NodeId> {
    let spec = state.target_spec(vm).filter(|spec| spec.has_volumes())?;
    state.pin(id, vm, spec).map(|pin| pin.node)
}

/// Whether a VM lacks a spare copy. One that waits for a host, or is tied to one, gets it only to survive a drain.
pub(crate) fn lacks_spare(state: &ClusterState, id: &VmId, vm: &Vm) -> bool {
    let rests = state.is_task(vm) || vm.desired != Desired::Running;
    let wanted = if rests && !vm.rollout.held && pinned_to(state, id, vm).is_none() { 2 } else { 1 };
    vm.deletion == Deletion::Keep
        && !holders(state, vm).is_empty()
        && lasting_holders(state, vm).len() < wanted
}

/// A VM that could not start while a draining node is off, because no node that stays has its closure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SoleCopy {
    pub vm: VmId,
    /// Whether another host will fetch the closure.
    pub is_copied: bool,
    /// Why that host last failed to.
    pub last_error: Option<String>,
}

/// The closures that only draining nodes have, among them `node`. The VMs that run on it, or can run only there, are
/// left out.
pub fn sole_copies(state: &ClusterState, node: NodeId) -> Vec<SoleCopy> {
    let has_keeper = state.nodes.keys().any(|other| can_keep(state, *other));
    let sole = |(id, vm): (&VmId, &Vm)| {
        let is_elsewhere = vm.deletion == Deletion::Keep && vm.run.host() != Some(node);
        let holders = holders(state, vm);
        let lasts = |holder: &NodeId| state.nodes.get(holder).is_some_and(stays);
        if !is_elsewhere || !holders.contains(&node) || holders.iter().any(lasts) {
            return None;
        }
        let pin = pinned_to(state, id, vm);
        (pin != Some(node)).then(|| SoleCopy {
            vm: id.clone(),
            is_copied: vm.run.host().is_some() || pin.map_or(has_keeper, |pin| can_keep(state, pin)),
            last_error: vm.standbys.next.as_ref().and_then(|next| next.last_error.clone()),
        })
    };
    state.vms.iter().filter_map(sole).collect()
}
