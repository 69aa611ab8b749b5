//! The scheduling requirements of a VM generation, computed once for all identical VMs.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::definition::{Claim, Constraint, LABEL_VM, NetworkMode, Strategy};
use blixard_model::{Definition, VmId};

use super::rules::host::HostRequirement;
use crate::model::{ClusterState, Generation, Usage, host_claims};

/// What a VM generation requires of a host. Generations with equal requirements share one cached ranking of hosts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Requirement {
    pub(super) host: HostRequirement,
    pub(super) strategy: Strategy,
    /// Whether the host must set `network.lan`.
    pub(super) lan: bool,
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

/// What one generation of a VM requires of a host.
#[derive(Debug)]
pub(super) struct VmRequirements {
    pub(super) requirement: Requirement,
    pub(super) takes: Usage,
    pub(super) claims: BTreeSet<Claim>,
    pub(super) priority: i32,
    pub(super) preferences: Vec<Constraint>,
    pub(super) affinity: Vec<Peers>,
    pub(super) anti_affinity: Vec<Peers>,
    pub(super) labels: BTreeMap<String, String>,
}

impl VmRequirements {
    pub(super) fn of(state: &ClusterState, generation: &Generation, spec: &Definition) -> Self {
        let placement = &spec.placement;
        Self {
            requirement: Requirement {
                host: HostRequirement::of_generation(state, generation, spec),
                strategy: placement.strategy,
                lan: spec.network_mode() == Some(NetworkMode::Lan),
            },
            takes: Usage::of(spec),
            claims: host_claims(spec),
            priority: placement.priority,
            preferences: placement.preferences.clone(),
            affinity: peers(&placement.affinity),
            anti_affinity: peers(&placement.anti_affinity),
            labels: spec.labels.clone(),
        }
    }
}
