//! The scheduling requirements of a VM generation, computed once for all identical VMs.

use std::collections::{BTreeMap, BTreeSet};

use blixard_types::spec::{Constraint, Hypervisor, KvmUse, LABEL_VM, NetworkMode, Strategy, VolumeKind};
use blixard_types::{Spec, TenantName, VmId, VolumeName};

use crate::model::version::StateMachineVersion;
use crate::model::{Feature, Generation, ShareRequirement, Usage};

/// The rules by which hosts are chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Rules {
    /// The rules for the leader's decisions.
    #[default]
    All,
    /// The rules that `apply` checks, which change only with a state machine version. They ignore a host's LAN
    /// interface and a full address range.
    Replicated,
}

/// What a VM generation requires of a host. Generations with equal requirements share one cached ranking of hosts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Requirement {
    pub(super) system: String,
    pub(super) tenant: TenantName,
    pub(super) hypervisor: Hypervisor,
    pub(super) kvm: Kvm,
    pub(super) constraints: Vec<Constraint>,
    pub(super) strategy: Strategy,
    pub(super) shared: BTreeSet<VolumeName>,
    pub(super) shares: BTreeSet<ShareRequirement>,
    pub(super) devices: BTreeSet<String>,
    /// Whether the host must set `network.lan`.
    pub(super) lan: bool,
    /// The state machine version that the host's daemon must support to read the spec.
    pub(super) host_version: StateMachineVersion,
}

impl Requirement {
    pub(super) fn of(system: &str, spec: &Spec, rules: Rules) -> Self {
        let placement = &spec.placement;
        Self {
            system: system.to_owned(),
            tenant: spec.tenant.clone(),
            hypervisor: spec.hypervisor,
            kvm: if spec.kvm == KvmUse::Required { Kvm::Needed } else { Kvm::NotNeeded },
            constraints: placement.constraints.clone(),
            strategy: placement.strategy,
            shared: spec.volumes_of(VolumeKind::Shared).map(|(name, _)| name).collect(),
            shares: ShareRequirement::of(spec),
            devices: spec.devices.iter().cloned().collect(),
            lan: rules == Rules::All && spec.network_mode() == Some(NetworkMode::Lan),
            host_version: Feature::host_version(spec),
        }
    }
}

/// The VMs that an affinity rule selects.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Peers {
    /// The VM with this ID.
    Named(VmId),
    /// The VMs with this label key and value.
    Labelled(String, String),
}

fn peers(labels: &BTreeMap<String, String>) -> Vec<Peers> {
    let peers = |(key, value): (&String, &String)| match value.parse() {
        Ok(vm) if key == LABEL_VM => Peers::Named(vm),
        _ => Peers::Labelled(key.clone(), value.clone()),
    };
    labels.iter().map(peers).collect()
}

/// Whether the host must have KVM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kvm {
    Needed,
    NotNeeded,
}

/// What one generation of a VM requires of a host.
#[derive(Debug)]
pub(super) struct VmRequirements {
    pub(super) requirement: Requirement,
    pub(super) takes: Usage,
    pub(super) priority: i32,
    pub(super) preferences: Vec<Constraint>,
    pub(super) affinity: Vec<Peers>,
    pub(super) anti_affinity: Vec<Peers>,
    pub(super) labels: BTreeMap<String, String>,
}

impl VmRequirements {
    pub(super) fn of(generation: &Generation, spec: &Spec, rules: Rules) -> Self {
        let placement = &spec.placement;
        Self {
            requirement: Requirement::of(&generation.system, spec, rules),
            takes: Usage::of(spec),
            priority: placement.priority,
            preferences: placement.preferences.clone(),
            affinity: peers(&placement.affinity),
            anti_affinity: peers(&placement.anti_affinity),
            labels: spec.labels.clone(),
        }
    }
}
