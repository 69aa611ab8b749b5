//! JSON for a node's hardware, software and host policy.

use std::collections::BTreeMap;

use blixard_proto::v1;
use serde::Serialize;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NodeFacts {
    pub(crate) cpus: u32,
    pub(crate) memory_mib: u64,
    /// The node's disk space for volumes, in MiB; null if unknown.
    pub(crate) disk_mib: Option<u64>,
    /// The node's Nix system type, such as `x86_64-linux`.
    pub(crate) system: String,
    pub(crate) kvm: bool,
    /// The hypervisors installed on the node. VMs do not depend on them, because each VM's Nix package includes its
    /// own.
    pub(crate) hypervisors: Vec<String>,
    pub(crate) kernel: String,
    /// The node's Nix version; null if Nix is not installed.
    pub(crate) nix_version: Option<String>,
    /// Version of the daemon.
    pub(crate) version: String,
    /// Which VMs the host accepts; null if an older daemon does not report it.
    pub(crate) policy: Option<HostPolicy>,
    /// The same value as `policy`, under the older JSON key that existing scripts may read.
    pub(crate) terms: Option<HostPolicy>,
}

/// Which VMs a host accepts.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct HostPolicy {
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) cpu_overcommit: u32,
    /// The tenants whose VMs may run on the host; all tenants if empty.
    pub(crate) tenants: Vec<String>,
    /// The hypervisors that VMs on the host may use; all hypervisors if empty.
    pub(crate) hypervisors: Vec<String>,
    /// The host directories that may be shared with guests, each with whether guests may write to it. The Nix store is
    /// always allowed.
    pub(crate) shared_directories: BTreeMap<String, bool>,
    /// Whether the host can serve directories with virtiofs.
    pub(crate) virtiofs: bool,
    /// PCI devices that VMs may use.
    pub(crate) devices: Vec<String>,
}

impl From<v1::NodeFacts> for NodeFacts {
    fn from(facts: v1::NodeFacts) -> Self {
        let policy = facts.terms.map(|terms| HostPolicy {
            labels: terms.labels,
            cpu_overcommit: terms.cpu_overcommit,
            tenants: terms.tenants,
            hypervisors: terms.hypervisors,
            shared_directories: terms.shared_directories.into_iter().collect(),
            virtiofs: terms.virtiofs,
            devices: terms.devices,
        });
        Self {
            cpus: facts.cpus,
            memory_mib: facts.memory_mib,
            disk_mib: facts.disk_mib,
            system: facts.system,
            kvm: facts.kvm,
            hypervisors: facts.hypervisors,
            kernel: facts.kernel,
            nix_version: super::json::some(facts.nix_version),
            version: facts.version,
            terms: policy.clone(),
            policy,
        }
    }
}
