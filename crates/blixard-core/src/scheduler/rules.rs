//! Checks that a host may take a VM now.

pub(crate) mod host;
pub(crate) mod pinning;
pub(crate) mod relocation;

use std::collections::BTreeMap;

use blixard_model::{Epoch, NodeId, VmId};

use crate::model::rejection::{MembershipRejection, Rejection};
use crate::model::{
    ClusterState, Departure, Eligibility, Feature, Node, Presence, Quarantine, Role, Run, Shortage, Vm,
};
use crate::vm::state::pending::RefusalReason;

impl ClusterState {
    pub(crate) fn existing_vm(&self, id: &VmId) -> Result<&Vm, Rejection> {
        self.vms.get(id).ok_or_else(|| Rejection::UnknownVm { vm: id.clone() })
    }

    /// The VM and its host, if the VM is placed at this epoch.
    pub(crate) fn placement_at(&self, id: &VmId, epoch: Epoch) -> Result<(&Vm, NodeId), Rejection> {
        let vm = self.existing_vm(id)?;
        match vm.run {
            Run::Placed { node, epoch: current, .. } if current == epoch => Ok((vm, node)),
            Run::Placed { node, .. } => Err(Rejection::OtherEpoch { vm: id.clone(), node, epoch }),
            Run::Unplaced { .. } => Err(Rejection::NotPlaced { vm: id.clone() }),
        }
    }

    pub(crate) fn check_capacity(&self, id: &VmId, vm: &Vm, node: NodeId) -> Result<(), Rejection> {
        let host = self.nodes.get(&node).ok_or(Rejection::UnknownNode { node })?;
        let session = match &host.session {
            Some(session) if host.roles.contains(&Role::Host) => session,
            _ => return Err(Rejection::NotAHost { node }),
        };
        if host.departure == Departure::Requested {
            return Err(MembershipRejection::Leaving { name: host.name.clone() }.into());
        }
        self.check_fence(vm, node, host)?;
        let spec = self.target_spec(vm).ok_or_else(|| Rejection::UnknownVm { vm: id.clone() })?;
        let fits = session.facts.capacity().fits(self.usage(node), self.needs(id, spec));
        fits.map_err(|shortage| self.no_room(id, node, shortage))
    }

    pub(crate) fn no_room(&self, vm: &VmId, node: NodeId, shortage: Shortage) -> Rejection {
        let name = self.has(Feature::NamedShortage).then(|| self.name_of(node));
        Rejection::InsufficientCapacity { vm: vm.clone(), node, name, shortage }
    }

    /// Checks the host against the VM's requirements again. The scheduler's plan may predate a change of the host
    /// policy, or a new generation with other requirements.
    pub(crate) fn check_policy(&self, id: &VmId, vm: &Vm, node: NodeId) -> Result<(), Rejection> {
        let host = self.nodes.get(&node).ok_or(Rejection::UnknownNode { node })?;
        let free = || match self.target_spec(vm) {
            Some(spec) => self.check_devices(&BTreeMap::new(), node, id, spec).map_err(RefusalReason::Device),
            None => Ok(()),
        };
        host::meets_target(self, vm, host).and_then(|()| free()).map_err(|reason| {
            let vm = id.clone();
            let node = host.name.clone();
            let reason = Box::new(reason);
            Rejection::Unfit { vm, node, reason }
        })
    }

    /// Checks that the hosts' leases and this host's state allow placing the VM on this host.
    fn check_fence(&self, vm: &Vm, node: NodeId, host: &Node) -> Result<(), Rejection> {
        if self.fencing.quarantine == Quarantine::Waiting {
            return Err(Rejection::Quarantine);
        }
        if host.presence != Presence::Present {
            return Err(Rejection::HostLost { node });
        }
        if host.eligibility != Eligibility::Open && !host::takes_back(node, host, vm) {
            return Err(Rejection::Cordoned { node });
        }
        match self.unfenced().find(|&other| other != node) {
            Some(other) => Err(Rejection::BesideUnfenced { node, other }),
            None => Ok(()),
        }
    }
}
