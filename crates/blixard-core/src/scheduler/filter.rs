//! Checks of whether a host is eligible for a VM that do not depend on other VMs.
//! [`crate::model::Capacity`] checks capacity.

use blixard_types::NodeId;
use blixard_types::spec::LABEL_LAN;

use super::requirements::{Kvm, Requirement};
use crate::model::pending::RefusalReason;
use crate::model::{
    ClusterState, Departure, Eligibility, Feature, Node, Presence, Quarantine, Role, Vm, offers,
};

/// Checks that a host's state allows placing new VMs on it.
pub(super) fn admits(node: &Node) -> Result<(), RefusalReason> {
    if !node.roles.contains(&Role::Host) {
        return Err(RefusalReason::Role);
    }
    if node.departure == Departure::Requested {
        return Err(RefusalReason::Leaving);
    }
    if node.presence != Presence::Present {
        return Err(RefusalReason::Lost);
    }
    if node.eligibility != Eligibility::Open {
        return Err(RefusalReason::Cordoned);
    }
    Ok(())
}

/// Whether a cordoned host (one that accepts no new VMs) takes a VM back: the VM last ran there and was not being moved
/// away.
pub(super) fn takes_back(id: NodeId, node: &Node, vm: &Vm) -> bool {
    let stayed = vm.last_host == Some(id) && vm.moves_from != Some(id);
    stayed && node.eligibility == Eligibility::Cordoned
}

/// Checks that a host meets a VM's requirements, except capacity.
pub(super) fn meets(node: &Node, requirement: &Requirement) -> Result<(), RefusalReason> {
    let facts = &node.session.as_ref().ok_or(RefusalReason::NoSession)?.facts;
    if facts.system != requirement.system {
        let (host, vm) = (facts.system.clone(), requirement.system.clone());
        return Err(RefusalReason::System { host, vm });
    }
    if requirement.kvm == Kvm::Needed && !facts.kvm {
        return Err(RefusalReason::Kvm);
    }
    if facts.machine_version < requirement.host_version {
        return Err(RefusalReason::Outdated);
    }
    let policy = &facts.policy;
    if !policy.hypervisors.is_empty() && !policy.hypervisors.contains(&requirement.hypervisor) {
        return Err(RefusalReason::Hypervisor { hypervisor: requirement.hypervisor.name().to_owned() });
    }
    if !policy.tenants.is_empty() && !policy.tenants.contains(&requirement.tenant) {
        return Err(RefusalReason::Tenant { tenant: requirement.tenant.to_string() });
    }
    if let Some(volume) = requirement.shared.iter().find(|name| !facts.shared.contains_key(*name)) {
        return Err(RefusalReason::NotShared { volume: volume.clone() });
    }
    // An older daemon does not report its LAN interface, so it may have one.
    let reports_lan = facts.machine_version.has(Feature::LanLabel);
    if requirement.lan && reports_lan && node.label(LABEL_LAN).is_none() {
        return Err(RefusalReason::NoLan);
    }
    policy.sharing.grants(&requirement.shares).map_err(RefusalReason::Share)?;
    offers(&policy.devices, &requirement.devices).map_err(RefusalReason::Device)?;
    match requirement.constraints.iter().find(|one| !one.holds(node.label(&one.label))) {
        Some(constraint) => Err(RefusalReason::Constraint { constraint: constraint.to_string() }),
        None => Ok(()),
    }
}

/// Which hosts may receive new VMs, given the state of their leases: none, one or all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Gate {
    /// No VM may be placed, because leases from before a recovery or restore may still be valid.
    Quarantine,
    /// Some hosts may run VMs without a lease deadline, and this variant names up to two of them. If there is only one,
    /// that host alone may receive VMs. Otherwise no host may.
    Unfenced(NodeId, Option<NodeId>),
    /// Any host may receive VMs, because every host holds a lease with a deadline, or there is only one host.
    Open,
}

impl Gate {
    pub(super) fn of(state: &ClusterState) -> Self {
        if state.fencing.quarantine == Quarantine::Waiting {
            return Self::Quarantine;
        }
        let mut unfenced = state.unfenced();
        match unfenced.next() {
            Some(first) => Self::Unfenced(first, unfenced.next()),
            None => Self::Open,
        }
    }

    /// The host that must confirm its lease deadline before `node` may receive VMs.
    fn waits_for(self, node: NodeId) -> Option<NodeId> {
        match self {
            Self::Unfenced(first, second) => {
                [Some(first), second].into_iter().flatten().find(|&one| one != node)
            }
            Self::Quarantine | Self::Open => None,
        }
    }

    pub(super) fn lets(self, node: NodeId) -> bool {
        self != Self::Quarantine && self.waits_for(node).is_none()
    }

    pub(super) fn check(self, state: &ClusterState, node: NodeId) -> Result<(), RefusalReason> {
        if self == Self::Quarantine {
            return Err(RefusalReason::Quarantine);
        }
        match self.waits_for(node).and_then(|other| state.nodes.get(&other)) {
            Some(other) => Err(RefusalReason::BesideUnfenced { other: other.name.to_string() }),
            None => Ok(()),
        }
    }
}
