//! The stored form of a VM's spec (schema 1), with its defaults and limits. `blixard-model` reads what a flake writes.
//!
//! Keys are camelCase. Sizes are whole MiB and durations whole milliseconds, as the key's suffix shows.

mod account;
mod agent;
mod claim;
mod data;
mod device;
pub mod failed_units;
mod health;
mod http;
mod identity;
pub mod input;
mod lan;
mod network;
mod parse;
mod partition;
mod place;
mod placement;
mod protection;
mod rollout;
mod routing;
mod schedule;
mod secret;
mod share;
mod switch;
mod task;
mod units;

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use account::{Account, NoAccount, OwnNumber};
pub use agent::{Agent, AgentTransport, ENV_AGENT};
pub use claim::Claim;
pub use data::DataSettings;
pub use device::{
    FileSystem, Interface, InterfaceKind, Macvtap, MacvtapMode, Volume, VolumeKind, is_pci_address,
};
pub use health::{Check, Health};
pub use http::{Auth, HeaderName, HeaderValue, HttpRoute, HttpRoutes, PathPrefix, RequestTarget, Speaks};
pub use identity::{ENV_IDENTITY, IDENTITY_DISK, Identity};
pub use lan::{LABEL_LANS, LAN_NAME_RULE, is_lan_name};
pub use network::{Egress, Network, NetworkMode, Port, Protocol};
pub use parse::{SpecError, SpecProblem, paths_overlap};
pub use place::{is_directory, is_in_place, is_own_image};
pub use placement::{
    Constraint, ConstraintOperator, LABEL_LAN, LABEL_NODE, LABEL_VM, MovePolicy, OnPartition, Placement,
    Strategy,
};
pub use protection::{Backup, Keep, Protection};
pub use rollout::{OnFailure, Promote, REPLICAS_MAX, Rollout, UpdateStrategy};
pub use routing::{DOMAINS_MAX, Route, Routes, SUBNETS_MAX};
pub use schedule::Schedule;
pub use share::{Share, ShareProtocol, is_plain_directory};
pub use switch::LABEL_BOOT;
pub use task::{
    ARGUMENTS_CREDENTIAL, ENV_ARGUMENTS, arguments_credential, arguments_problem, encode_arguments,
};
pub use units::Unit;

use blixard_types::{Sha256Hash, TenantName, VolumeName};

/// The version of the VM spec's schema that this program reads and writes.
pub const SPEC_SCHEMA: u32 = 1;

/// The specification of a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[expect(clippy::struct_excessive_bools, reason = "each is an independent key")]
pub struct Spec {
    /// The version of the spec's schema. Must be 1.
    #[schemars(range(min = 1, max = 1))]
    pub schema: u32,
    /// The namespace that the VM belongs to.
    #[serde(default)]
    pub tenant: TenantName,
    /// Whether the VM is a long-running service or a task that runs to completion.
    #[serde(default)]
    pub kind: VmKind,
    /// The CPUs and memory that the VM needs.
    pub resources: Resources,
    /// The hypervisor that runs the VM. `crosvm` is not supported yet.
    #[serde(default)]
    pub hypervisor: Hypervisor,
    /// Whether the VM needs hardware virtualisation (KVM).
    #[serde(default)]
    pub kvm: KvmUse,
    /// Whether the VM's runner (its start script) sends READY=1 to systemd when the guest is up.
    #[serde(default)]
    pub notify: bool,
    /// Whether the VM's runner package has `bin/microvm-shutdown`, which shuts the guest down gracefully.
    #[serde(default)]
    pub can_shutdown: bool,
    /// Whether the VM's runner appends the words of `$BLIXARD_QEMU_ARGS` to QEMU's arguments, and gives QEMU a QMP
    /// socket. Only then can the VM move to another host without a restart.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(extend("default" = false))]
    pub live_migration: bool,
    /// How long to wait for a graceful shutdown before the VM is killed, in milliseconds.
    #[serde(default = "default_stop_timeout", deserialize_with = "units::milliseconds")]
    #[schemars(range(max = 3_600_000), transform = units::or_duration)]
    pub stop_timeout_ms: u64,
    /// When the VM counts as healthy.
    #[serde(default)]
    pub health: Health,
    /// How the VM is restarted after it exits.
    #[serde(default)]
    pub restart: Restart,
    /// Which hosts the VM may run on.
    #[serde(default)]
    pub placement: Placement,
    /// How a newly deployed generation of the VM replaces the old one.
    #[serde(default)]
    pub update: Update,
    /// The Unix account that runs the hypervisor. By default the VM gets a dedicated account.
    #[serde(default)]
    pub account: Option<Account>,
    /// The VM's network interfaces.
    #[serde(default)]
    pub interfaces: Vec<Interface>,
    /// The VM's disks.
    #[serde(default)]
    pub volumes: Vec<Volume>,
    /// Host directories to share with the guest.
    #[serde(default)]
    pub shares: Vec<Share>,
    /// The VM's vsock context ID, if it uses vsock. IDs 0 to 2 are reserved.
    #[serde(default)]
    #[schemars(range(min = 3))]
    pub vsock_cid: Option<u32>,
    /// Host PCI devices to pass through, by address (`0000:01:00.0`). The host must list them in its `devices` setting.
    #[serde(default)]
    pub devices: Vec<String>,
    /// Secrets to pass to the VM as systemd credentials, by name. Each value is a path relative to the tenant's
    /// credentials directory on the host, such as `web/key`. The content is never stored in the spec or the cluster
    /// state.
    #[serde(default)]
    pub credentials: BTreeMap<String, String>,
    /// Labels of the VM. The affinity and anti-affinity rules of VMs match on them.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// The channel to the agent in the guest, if the guest runs one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent: Option<Agent>,
    /// If set, the host writes an identity disk to `/run/blixard-vm/identity.tar` before each start. The disk is a tar
    /// archive with the VM's host name, machine ID and credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<Identity>,
    /// The network that Blixard gives the VM. Without it, the VM has only its `interfaces`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<Network>,
    /// The ports on which the guest listens, by name. They need the network mode `cluster`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ports: BTreeMap<String, Port>,
    /// Secrets of the VM's tenant, as stored with `blixard secret set`. The VM receives each as a systemd credential
    /// of the same name, and is restarted when one changes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<String>,
    /// Whether the VM receives the SSH host key that `blixard vm host-key` shows, as the credential
    /// `blixard.ssh_host_key`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(extend("default" = false))]
    pub host_key: bool,
    /// When a task runs. Deploying a task with a schedule does not run it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<Schedule>,
    /// How long a run of a task may take, in milliseconds, including its retries and the time that it waits for a host.
    /// After that, the task is stopped and the run has failed. By default there is no limit.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "task::timeout")]
    #[schemars(with = "Option<task::Timeout>")]
    pub timeout_ms: Option<u64>,
    /// The default arguments of a task, which may be an empty list. `blixard task run` can replace them only if this is
    /// set. The guest receives them as the credential `blixard.arguments`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub arguments: Option<Vec<String>>,
    /// Whether the guest can only answer its host's health checks. The cluster sets this for a rehearsal.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(skip)]
    pub isolated: bool,
}

const fn default_stop_timeout() -> u64 {
    30_000
}

/// Whether a VM runs indefinitely or to completion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum VmKind {
    /// The VM runs indefinitely, and is restarted whenever it exits.
    #[default]
    Service,
    /// The VM runs to completion. It succeeds when its runner exits with status 0, and is not run again.
    Task,
}

/// The resources that a VM needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Resources {
    /// Number of virtual CPUs.
    #[schemars(range(min = 1, max = 1024))]
    pub vcpus: u32,
    /// Guest memory in MiB.
    #[serde(deserialize_with = "units::mebibytes")]
    #[schemars(range(min = 16, max = 16_777_216), transform = units::or_size)]
    pub memory_mib: u64,
    /// Memory for the hypervisor in addition to the guest's, in MiB. NixOS guests that are emulated or have more than
    /// 16 GiB get a higher default.
    #[serde(default = "default_overhead", deserialize_with = "units::mebibytes")]
    #[schemars(range(max = 65_536), transform = units::or_size)]
    pub overhead_mib: u64,
}

const fn default_overhead() -> u64 {
    256
}

/// A hypervisor that can run a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "each is the name of a program")]
pub enum Hypervisor {
    #[default]
    Qemu,
    CloudHypervisor,
    Firecracker,
    Crosvm,
    Kvmtool,
    Stratovirt,
    Alioth,
}

/// Whether a VM needs hardware virtualisation (KVM).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum KvmUse {
    /// The VM only runs on hosts with KVM.
    Required,
    /// The VM uses KVM where it is available.
    #[default]
    Preferred,
    /// The VM never uses KVM. The guest is emulated.
    Unused,
}

/// How a VM is restarted after it exits. A guest reboot counts as an exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Restart {
    /// Delay before each restart in milliseconds, at least 1000. For a task, it doubles with each consecutive failure,
    /// up to five minutes.
    #[serde(deserialize_with = "units::milliseconds")]
    #[schemars(range(min = 1000, max = 3_600_000), transform = units::or_duration)]
    pub delay_ms: u64,
    /// Maximum number of starts within `withinMs`, after which the VM counts as failed. For a task, the maximum number
    /// of failed attempts, with no time window. Runs that were stopped or lost their host do not count.
    #[schemars(range(min = 1, max = 1000))]
    pub burst: u32,
    /// The time window in which the VM's starts are counted against `burst`, in milliseconds.
    #[serde(deserialize_with = "units::milliseconds")]
    #[schemars(range(min = 1000, max = 86_400_000), transform = units::or_duration)]
    pub within_ms: u64,
}

impl Default for Restart {
    fn default() -> Self {
        Self { delay_ms: 1000, burst: 5, within_ms: 120_000 }
    }
}

/// How a newly deployed generation of the VM replaces the old one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Update {
    /// Roll back to the last healthy generation if the new one does not become healthy in time. This applies only to
    /// services, and only if the update has removed no volume, and changed no more than its size.
    pub rollback: bool,
}

impl Default for Update {
    fn default() -> Self {
        Self { rollback: true }
    }
}

impl Hypervisor {
    /// Every hypervisor that a spec can name.
    pub const ALL: [Self; 7] = [
        Self::Qemu,
        Self::CloudHypervisor,
        Self::Firecracker,
        Self::Crosvm,
        Self::Kvmtool,
        Self::Stratovirt,
        Self::Alioth,
    ];

    /// The hypervisor's name as written in a spec.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Qemu => "qemu",
            Self::CloudHypervisor => "cloud-hypervisor",
            Self::Firecracker => "firecracker",
            Self::Crosvm => "crosvm",
            Self::Kvmtool => "kvmtool",
            Self::Stratovirt => "stratovirt",
            Self::Alioth => "alioth",
        }
    }
}

impl Spec {
    /// A spec with these resources and defaults for everything else.
    #[must_use]
    pub fn minimal(vcpus: u32, memory_mib: u64) -> Self {
        Self {
            schema: SPEC_SCHEMA,
            tenant: TenantName::default(),
            kind: VmKind::default(),
            resources: Resources { vcpus, memory_mib, overhead_mib: default_overhead() },
            hypervisor: Hypervisor::default(),
            kvm: KvmUse::default(),
            notify: false,
            can_shutdown: false,
            live_migration: false,
            stop_timeout_ms: default_stop_timeout(),
            health: Health::default(),
            restart: Restart::default(),
            placement: Placement::default(),
            update: Update::default(),
            account: None,
            interfaces: Vec::new(),
            volumes: Vec::new(),
            shares: Vec::new(),
            vsock_cid: None,
            devices: Vec::new(),
            credentials: BTreeMap::new(),
            labels: BTreeMap::new(),
            agent: None,
            identity: None,
            network: None,
            ports: BTreeMap::new(),
            secrets: Vec::new(),
            host_key: false,
            schedule: None,
            timeout_ms: None,
            arguments: None,
            isolated: false,
        }
    }

    /// The canonical JSON of this spec, in schema order. It has every field of the original schema 1, and later fields
    /// only if they are set.
    ///
    /// # Errors
    /// Never fails in practice, because JSON can represent every spec.
    pub fn to_canonical_json(&self) -> Result<String, serde_json::Error> {
        serde_json::to_string(self)
    }

    /// Whether the VM keeps running when its host is cut off from the cluster.
    pub fn keeps_in_partition(&self) -> bool {
        self.placement.on_partition == OnPartition::Keep
    }

    /// The volumes of one kind, with their names.
    pub fn volumes_of(&self, kind: VolumeKind) -> impl Iterator<Item = (VolumeName, &Volume)> {
        let of_kind = self.volumes.iter().filter(move |volume| volume.kind == kind);
        of_kind.filter_map(|volume| Some((volume.volume_name()?, volume)))
    }

    /// The hash of the canonical JSON, which identifies the spec by content.
    ///
    /// # Errors
    /// See [`Spec::to_canonical_json`].
    pub fn digest(&self) -> Result<Sha256Hash, serde_json::Error> {
        Ok(Sha256Hash::of(self.to_canonical_json()?.as_bytes()))
    }
}

#[cfg(test)]
mod tests;
