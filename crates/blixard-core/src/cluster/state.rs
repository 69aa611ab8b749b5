//! A node of the cluster.

pub(crate) mod registry;
pub(crate) mod rotation;
pub mod version;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use blixard_model::definition::{Hypervisor, LABEL_NODE};
use blixard_model::{
    CertificateSerial, DaemonId, HostSettings, NodeAddress, NodeName, Revision, TenantName, VolumeName,
};
use serde::{Deserialize, Serialize};

use crate::deploy::state::signature::NodeKey;
use crate::model::{Eligibility, Fence, LeaseExtension, Presence, SharedStorage, Sharing, Usage};
use version::StateMachineVersion;

/// Default maximum of vCPUs per host CPU. It is OpenStack's default ratio: most guests are idle most of the time.
pub const CPU_OVERCOMMIT: u32 = 16;

/// Number of replaced daemons remembered per node, because their commands may still be in flight. A command is assumed
/// not to outlive this many daemon restarts.
pub const DAEMONS_REMEMBERED: usize = 16;

/// A role of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// The node holds the Raft log and serves the API.
    Server,
    /// The node runs VMs.
    Host,
    /// The node evaluates flakes and builds VMs.
    Builder,
}

/// The roles of a node.
pub type Roles = BTreeSet<Role>;

/// A node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Node {
    /// The node's name, unique in the cluster.
    pub name: NodeName,
    pub roles: Roles,
    /// The session of the node's current daemon process. `None` until a daemon has connected.
    pub session: Option<HostSession>,
    /// The node's previous daemons, oldest first. Their late commands are rejected.
    pub replaced: VecDeque<DaemonId>,
    #[serde(default)]
    pub fence: Fence,
    #[serde(default)]
    pub presence: Presence,
    #[serde(default)]
    #[serde(rename = "admission")]
    pub eligibility: Eligibility,
    /// Whether the drain of this host also moves volumes. Set only from state machine version 10.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub moves_volumes: bool,
    /// The address that other nodes connect to. `None` if no node needs to connect.
    #[serde(default)]
    pub address: Option<NodeAddress>,
    /// The serial numbers of the node's valid TLS certificates, oldest first.
    #[serde(default)]
    pub certificates: VecDeque<CertificateSerial>,
    #[serde(default)]
    pub departure: Departure,
    /// The key with which the node signs its builds. `None` until it has published one.
    #[serde(default)]
    pub key: Option<NodeKey>,
    /// The newest state machine version that the node has announced, if it is a server.
    #[serde(default, skip_serializing_if = "StateMachineVersion::is_unnumbered")]
    #[serde(rename = "rules")]
    pub machine_version: StateMachineVersion,
    /// The longer lease that the host may hold since its daemon was stopped on purpose.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub extension: Option<LeaseExtension>,
    /// The label keys that the policy fixes, with their values on this node. They replace the node's own.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub fixed_labels: BTreeMap<String, Option<String>>,
}

/// Whether a node is being removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Departure {
    /// The node is not being removed from the cluster.
    #[default]
    #[serde(rename = "stays")]
    NotRequested,
    /// The node is being removed: it gets no new VMs, and it leaves the Raft group.
    Requested,
}

impl Node {
    /// Creates the record of a node whose daemon has not connected yet.
    pub fn new(name: NodeName, roles: Roles, fence: Fence) -> Self {
        Self {
            name,
            roles,
            session: None,
            replaced: VecDeque::new(),
            fence,
            presence: Presence::default(),
            eligibility: Eligibility::default(),
            moves_volumes: false,
            address: None,
            certificates: VecDeque::new(),
            departure: Departure::NotRequested,
            key: None,
            machine_version: StateMachineVersion::UNNUMBERED,
            extension: None,
            fixed_labels: BTreeMap::new(),
        }
    }
}

/// One run of a node's daemon, as registered with the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct HostSession {
    pub daemon: DaemonId,
    /// The kernel's boot ID, which changes when the machine reboots.
    pub boot: String,
    pub facts: NodeFacts,
    /// The revision of the cluster state at which the daemon opened its session.
    pub opened: Revision,
}

/// A node's hardware, software and policy, as its daemon reports them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NodeFacts {
    pub cpus: u32,
    /// The memory that the node offers to VMs, in MiB.
    pub memory_mib: u64,
    /// The Nix platform, such as `x86_64-linux`.
    pub system: String,
    /// Whether the node's daemon can open `/dev/kvm`. Booting a guest with it is not tested.
    pub kvm: bool,
    /// The node's kernel release, as `uname -r` prints it.
    pub kernel: String,
    /// The version of Blixard that the node runs.
    pub version: String,
    /// The node's disk space for volumes. If it is unknown, disk usage is not limited.
    #[serde(default)]
    pub disk_mib: Option<u64>,
    /// The hypervisors that are installed on the node. None is required, because each VM's closure includes its own.
    #[serde(default)]
    pub hypervisors: BTreeSet<Hypervisor>,
    /// The version of Nix. Empty if it is unknown.
    #[serde(default)]
    pub nix_version: String,
    /// Which VMs the host accepts, according to its configuration.
    #[serde(default)]
    #[serde(rename = "terms")]
    pub policy: HostPolicy,
    /// The shared volumes that the host has.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub shared: BTreeMap<VolumeName, SharedStorage>,
    /// The newest state machine version whose rules the host's daemon supports. Recorded only from state machine
    /// version 3.
    #[serde(default, skip_serializing_if = "StateMachineVersion::is_unnumbered")]
    pub machine_version: StateMachineVersion,
    /// The duration of the longer lease that the host's daemon requests when it is stopped on purpose, or 0. Recorded
    /// only from state machine version 3.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub restart_lease_ms: u64,
    /// The CPU's model, and a digest of its features. Empty if it is unknown. Recorded only from state machine version 10.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cpu: String,
    /// Whether the host can use RBD volumes. Recorded only from state machine version 10.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_ceph: bool,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Which VMs a host accepts, according to its configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct HostPolicy {
    /// The labels that placement constraints match.
    pub labels: BTreeMap<String, String>,
    /// Maximum number of guest vCPUs per CPU of the host.
    pub cpu_overcommit: u32,
    /// The tenants whose VMs the host accepts. Empty allows all.
    pub tenants: BTreeSet<TenantName>,
    /// The hypervisors that VMs may use on the host. Empty allows all.
    pub hypervisors: BTreeSet<Hypervisor>,
    /// The host directories that may be shared with guests.
    #[serde(default, skip_serializing_if = "Sharing::is_none")]
    pub sharing: Sharing,
    /// The PCI devices that VMs may use, by address.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub devices: BTreeSet<String>,
}

impl Default for HostPolicy {
    fn default() -> Self {
        let labels = BTreeMap::new();
        let tenants = BTreeSet::new();
        let hypervisors = BTreeSet::new();
        let sharing = Sharing::default();
        let devices = BTreeSet::new();
        Self { labels, cpu_overcommit: CPU_OVERCOMMIT, tenants, hypervisors, sharing, devices }
    }
}

impl Node {
    /// The value of one of the node's labels, which placement constraints match.
    pub fn label(&self, key: &str) -> Option<&str> {
        if key == LABEL_NODE {
            return Some(self.name.as_str());
        }
        match self.fixed_labels.get(key) {
            Some(fixed) => fixed.as_deref(),
            None => self.session.as_ref()?.facts.policy.labels.get(key).map(String::as_str),
        }
    }

    /// The labels that the node and the policy have set.
    pub fn labels(&self) -> impl Iterator<Item = (&String, &String)> {
        let reported = self.session.iter().flat_map(|session| &session.facts.policy.labels);
        let fixed = self.fixed_labels.iter().filter_map(|(key, value)| Some((key, value.as_ref()?)));
        reported.filter(|(key, _)| !self.fixed_labels.contains_key(*key)).chain(fixed)
    }
}

impl NodeFacts {
    pub fn settings(&self) -> HostSettings {
        HostSettings::decode(&self.policy.labels)
    }

    pub fn installed_memory_mib(&self) -> u64 {
        self.settings().installed_memory_mib.unwrap_or(self.memory_mib)
    }

    pub fn capacity(&self) -> Capacity {
        Capacity {
            memory_mib: self.memory_mib,
            vcpus: u64::from(self.cpus) * u64::from(self.policy.cpu_overcommit),
            disk_mib: self.disk_mib,
        }
    }
}

/// A host's total capacity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capacity {
    /// The host's memory capacity for VMs, in MiB.
    pub memory_mib: u64,
    pub vcpus: u64,
    /// The host's disk space for volumes. `None` means unlimited.
    pub disk_mib: Option<u64>,
}

impl Capacity {
    /// Checks that the resources `wanted` fit on the host in addition to those already `used`.
    /// Names the first resource that is short.
    pub fn fits(&self, used: Usage, wanted: Usage) -> Result<(), Shortage> {
        let of = |resource, capacity: u64, used: u64, needed: u64| {
            let free = capacity.saturating_sub(used);
            if needed > free { Err(Shortage { resource, needed, free }) } else { Ok(()) }
        };
        of(Resource::MemoryMib, self.memory_mib, used.memory_mib, wanted.memory_mib)?;
        of(Resource::Vcpus, self.vcpus, used.vcpus, wanted.vcpus)?;
        match self.disk_mib {
            // A VM that needs no disk space fits even on a full disk.
            Some(disk_mib) if wanted.disk_mib > 0 => {
                of(Resource::DiskMib, disk_mib, used.disk_mib, wanted.disk_mib)
            }
            _ => Ok(()),
        }
    }
}

/// A resource of which a host has too little.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("the VM needs {resource_amount}, but the host has {free} free", resource_amount = self.amount())]
pub struct Shortage {
    pub resource: Resource,
    /// How much of the scarce resource the VM needs.
    pub needed: u64,
    /// How much of the scarce resource is free on the host.
    pub free: u64,
}

impl Shortage {
    fn amount(&self) -> String {
        match self.resource {
            Resource::Vcpus => blixard_model::text::count(self.needed, "vCPU"),
            Resource::MemoryMib | Resource::DiskMib => format!("{} {}", self.needed, self.resource),
        }
    }
}

/// A host resource that VMs use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Resource {
    MemoryMib,
    Vcpus,
    DiskMib,
}

impl std::fmt::Display for Resource {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(match self {
            Self::MemoryMib => "MiB of memory",
            Self::Vcpus => "vCPUs",
            Self::DiskMib => "MiB of disk",
        })
    }
}
