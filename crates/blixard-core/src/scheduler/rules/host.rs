//! Whether a host is eligible for a VM, apart from its capacity and its other VMs.
//!
//! `apply` checks each placement with these rules. A filter that it need not check belongs in the scheduler.

use std::collections::BTreeSet;

use blixard_model::codec::host::lan_constraint;
use blixard_model::definition::{Constraint, Hypervisor, KvmUse, VolumeKind};
use blixard_model::{Definition, NodeId, TenantName, VolumeName};

use crate::cluster::state::version::StateMachineVersion;
use crate::model::{
    ClusterState, Departure, Eligibility, Feature, Generation, Node, Presence, Quarantine, Role,
    ShareRequirement, Vm, offers,
};
use crate::vm::state::pending::RefusalReason;

/// Checks that a host's state allows placing new VMs on it.
pub(crate) fn admits(node: &Node) -> Result<(), RefusalReason> {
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

/// Whether a cordoned host takes a VM back: the VM last ran there and was not being moved away.
pub(crate) fn takes_back(id: NodeId, node: &Node, vm: &Vm) -> bool {
    let stayed = vm.last_host == Some(id) && vm.moves_from != Some(id);
    stayed && node.eligibility == Eligibility::Cordoned
}

/// What a VM generation requires of a host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HostRequirement {
    system: String,
    tenant: TenantName,
    hypervisor: Hypervisor,
    needs_kvm: bool,
    needs_ceph: bool,
    constraints: Vec<Constraint>,
    shared: BTreeSet<VolumeName>,
    shares: BTreeSet<ShareRequirement>,
    pub(crate) devices: BTreeSet<String>,
    /// The state machine version that the host's daemon must support to read the spec.
    host_version: StateMachineVersion,
}

impl HostRequirement {
    pub(crate) fn of(system: &str, spec: &Definition) -> Self {
        let lans = spec.lans().map(|(name, _)| lan_constraint(name));
        Self {
            system: system.to_owned(),
            tenant: spec.tenant.clone(),
            hypervisor: spec.hypervisor,
            needs_kvm: spec.kvm == KvmUse::Required,
            needs_ceph: spec.volumes_of(VolumeKind::Rbd).next().is_some(),
            constraints: spec.placement.constraints.iter().cloned().chain(lans).collect(),
            shared: spec.volumes_of(VolumeKind::Shared).map(|(name, _)| name).collect(),
            shares: ShareRequirement::of(spec),
            devices: spec.devices.iter().cloned().collect(),
            host_version: Feature::host_version(spec),
        }
    }

    /// Also covers the generation's settings.
    pub(crate) fn of_generation(state: &ClusterState, generation: &Generation, spec: &Definition) -> Self {
        let mut requirement = Self::of(&generation.system, spec);
        if !state.settings_of(generation).check_options.is_empty() {
            requirement.host_version = requirement.host_version.max(Feature::CheckOptions.since());
        }
        requirement
    }
}

/// Checks that a host meets the requirements of a VM's target generation, except capacity.
pub(crate) fn meets_target(state: &ClusterState, vm: &Vm, node: &Node) -> Result<(), RefusalReason> {
    let target = vm.target_generation().zip(state.target_spec(vm));
    target.map_or(Ok(()), |(generation, spec)| {
        meets(node, &HostRequirement::of_generation(state, generation, spec))
    })
}

/// Checks that a host meets a VM's requirements, except capacity.
pub(crate) fn meets(node: &Node, requirement: &HostRequirement) -> Result<(), RefusalReason> {
    let facts = &node.session.as_ref().ok_or(RefusalReason::NoSession)?.facts;
    if facts.system != requirement.system {
        let host = facts.system.clone();
        let vm = requirement.system.clone();
        return Err(RefusalReason::System { host, vm });
    }
    if requirement.needs_kvm && !facts.kvm {
        return Err(RefusalReason::Kvm);
    }
    if facts.machine_version < requirement.host_version {
        return Err(RefusalReason::Outdated);
    }
    if requirement.needs_ceph && !facts.has_ceph {
        return Err(RefusalReason::NoCeph);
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
    policy.sharing.grants(&requirement.shares).map_err(RefusalReason::Share)?;
    offers(&policy.devices, &requirement.devices).map_err(RefusalReason::Device)?;
    match requirement.constraints.iter().find(|constraint| !constraint.holds(node.label(&constraint.label))) {
        Some(constraint) => Err(RefusalReason::Constraint { constraint: constraint.to_string() }),
        None => Ok(()),
    }
}

/// Which hosts may receive new VMs, given the state of their leases: none, one or all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Gate {
    /// No VM may be placed, because leases from before a recovery or restore may still be valid.
    Quarantine,
    /// Some hosts may run VMs without a lease deadline, and this variant names up to two of them. If there is only one,
    /// that host alone may receive VMs. Otherwise no host may.
    Unfenced(NodeId, Option<NodeId>),
    /// Any host may receive VMs, because every host holds a lease with a deadline, or there is only one host.
    Open,
}

impl Gate {
    pub(crate) fn of(state: &ClusterState) -> Self {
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
                [Some(first), second].into_iter().flatten().find(|&other| other != node)
            }
            Self::Quarantine | Self::Open => None,
        }
    }

    pub(crate) fn lets(self, node: NodeId) -> bool {
        self != Self::Quarantine && self.waits_for(node).is_none()
    }

    pub(crate) fn check(self, state: &ClusterState, node: NodeId) -> Result<(), RefusalReason> {
        if self == Self::Quarantine {
            return Err(RefusalReason::Quarantine);
        }
        match self.waits_for(node).and_then(|other| state.nodes.get(&other)) {
            Some(other) => Err(RefusalReason::BesideUnfenced { other: other.name.to_string() }),
            None => Ok(()),
        }
    }
}
