//! Converts the hardware facts and host policy that a node reports, to and from protobuf.

use std::collections::BTreeSet;

use blixard_core::cluster::state::version::StateMachineVersion;
use blixard_core::model::{CPU_OVERCOMMIT, DirectoryUse, HostPolicy, NodeFacts, SharedStorage, Sharing};
use blixard_model::VolumeName;
use blixard_model::definition::Hypervisor;

use super::{ConvertError, parse, volume_name};
use crate::v1;

pub(crate) fn facts_to(facts: &NodeFacts) -> v1::NodeFacts {
    let shared =
        facts.shared.iter().map(|(name, storage)| (name.to_string(), *storage == SharedStorage::Fenced));
    v1::NodeFacts {
        cpus: facts.cpus,
        memory_mib: facts.memory_mib,
        system: facts.system.clone(),
        kvm: facts.kvm,
        kernel: facts.kernel.clone(),
        version: facts.version.clone(),
        disk_mib: facts.disk_mib,
        hypervisors: names(&facts.hypervisors),
        nix_version: facts.nix_version.clone(),
        terms: Some(policy_to(&facts.policy)),
        shared_volumes: shared.collect(),
        machine_version: facts.machine_version.0,
        restart_lease_ms: facts.restart_lease_ms,
        cpu: facts.cpu.clone(),
        has_ceph: facts.has_ceph,
    }
}

fn policy_to(policy: &HostPolicy) -> v1::HostTerms {
    let directories = policy.sharing.directories.iter();
    let directories = directories.map(|(path, allowed)| (path.clone(), *allowed == DirectoryUse::Write));
    v1::HostTerms {
        labels: policy.labels.clone().into_iter().collect(),
        cpu_overcommit: policy.cpu_overcommit,
        tenants: policy.tenants.iter().map(ToString::to_string).collect(),
        hypervisors: names(&policy.hypervisors),
        shared_directories: directories.collect(),
        virtiofs: policy.sharing.virtiofs,
        devices: policy.devices.iter().cloned().collect(),
    }
}

fn names(hypervisors: &BTreeSet<Hypervisor>) -> Vec<String> {
    hypervisors.iter().map(|hypervisor| hypervisor.name().to_owned()).collect()
}

pub(crate) fn facts_from(facts: Option<v1::NodeFacts>) -> Result<NodeFacts, ConvertError> {
    let facts = facts.ok_or_else(|| ConvertError::missing("facts"))?;
    Ok(NodeFacts {
        cpus: facts.cpus,
        memory_mib: facts.memory_mib,
        system: facts.system,
        kvm: facts.kvm,
        kernel: facts.kernel,
        version: facts.version,
        disk_mib: facts.disk_mib,
        hypervisors: hypervisors("facts.hypervisors", &facts.hypervisors)?,
        nix_version: facts.nix_version,
        policy: facts.terms.map(policy_from).transpose()?.unwrap_or_default(),
        shared: facts.shared_volumes.into_iter().map(shared_from).collect::<Result<_, _>>()?,
        machine_version: StateMachineVersion(facts.machine_version),
        restart_lease_ms: facts.restart_lease_ms,
        cpu: facts.cpu,
        has_ceph: facts.has_ceph,
    })
}

fn shared_from((name, fenced): (String, bool)) -> Result<(VolumeName, SharedStorage), ConvertError> {
    Ok((volume_name(&name)?, if fenced { SharedStorage::Fenced } else { SharedStorage::Unfenced }))
}

fn directory_from((directory, writable): (String, bool)) -> (String, DirectoryUse) {
    (directory, if writable { DirectoryUse::Write } else { DirectoryUse::Read })
}

fn policy_from(policy: v1::HostTerms) -> Result<HostPolicy, ConvertError> {
    Ok(HostPolicy {
        labels: policy.labels.into_iter().collect(),
        cpu_overcommit: if policy.cpu_overcommit == 0 { CPU_OVERCOMMIT } else { policy.cpu_overcommit },
        tenants: policy
            .tenants
            .iter()
            .map(|tenant| parse("terms.tenants", tenant))
            .collect::<Result<_, _>>()?,
        hypervisors: hypervisors("terms.hypervisors", &policy.hypervisors)?,
        sharing: Sharing {
            virtiofs: policy.virtiofs,
            directories: policy.shared_directories.into_iter().map(directory_from).collect(),
        },
        devices: policy.devices.into_iter().collect(),
    })
}

fn hypervisors(field: &'static str, names: &[String]) -> Result<BTreeSet<Hypervisor>, ConvertError> {
    let known = |name: &String| {
        let known = Hypervisor::ALL.into_iter().find(|hypervisor| hypervisor.name() == name);
        known.ok_or_else(|| ConvertError::of(field, &format!("unknown hypervisor {name}")))
    };
    names.iter().map(known).collect()
}
