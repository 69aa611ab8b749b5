//! The limits that a VM's volumes and its previous host put on its next placement.

use blixard_model::{Definition, NodeId, VmId};

use super::host;
use crate::model::{ClusterState, Pin, PinReason, Usage, Vm};
use crate::vm::state::pending::RefusalReason;

/// The constraints that a VM's volumes and previous host put on its next host.
#[derive(Debug, Default)]
pub(crate) struct Pinning {
    /// The only host that the VM may run on, if its volumes pin it to one.
    pub(crate) pin: Option<Pin>,
    /// Set while one of the VM's volumes is being deleted, which makes every host ineligible.
    deleting: Option<RefusalReason>,
    /// The disk space needed by the VM's volumes that do not exist yet.
    pub(crate) new: Usage,
    /// The VM's previous host, if that host is cordoned but accepts the VM back.
    pub(crate) previous_host: Option<NodeId>,
    pub(crate) last_host: Option<NodeId>,
}

impl Pinning {
    pub(crate) fn of(state: &ClusterState, id: &VmId, vm: &Vm) -> Self {
        let takes_back =
            |&id: &NodeId| state.nodes.get(&id).is_some_and(|node| host::takes_back(id, node, vm));
        let previous_host = vm.last_host.filter(takes_back);
        let Some(spec) = state.target_spec(vm).filter(|spec| spec.has_volumes() || !spec.shares.is_empty())
        else {
            return Self { previous_host, last_host: vm.last_host, ..Self::default() };
        };
        let deleting = state.volume_being_deleted(id, spec);
        Self {
            pin: state.pin(id, vm, spec),
            deleting: deleting.map(|volume| RefusalReason::VolumeGoing { volume }),
            new: new(state, id, spec),
            previous_host,
            last_host: vm.last_host,
        }
    }

    /// Checks that the VM's volumes allow this host.
    pub(crate) fn admits(&self, state: &ClusterState, node: NodeId) -> Result<(), RefusalReason> {
        if let Some(deleting) = &self.deleting {
            return Err(deleting.clone());
        }
        let Some(pin) = self.pin.as_ref().filter(|pin| pin.node != node) else { return Ok(()) };
        let host = stored_name(state, pin.node);
        let Some(volume) = pin.volumes.first().cloned() else {
            return Err(RefusalReason::SharesElsewhere { host });
        };
        Err(match pin.hold {
            PinReason::Has | PinReason::Shares => RefusalReason::VolumeElsewhere { volume, host },
            PinReason::MayWrite => RefusalReason::MayBeWritten { volume, host },
        })
    }
}

/// A node's name for messages. The text for a removed node can be stored in the replicated state as part of a
/// `Rejection`, so it must not change.
pub(crate) fn stored_name(state: &ClusterState, node: NodeId) -> String {
    let known = state.nodes.get(&node);
    known.map_or_else(|| format!("the removed node {node}"), |node| node.name.to_string())
}

fn new(state: &ClusterState, id: &VmId, spec: &Definition) -> Usage {
    state.needs(id, spec).without(Usage::of(spec))
}
