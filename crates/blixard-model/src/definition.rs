//! Everything that a flake says about a VM, apart from its closure.
//!
//! The serde form of [`Definition`] is the one that a flake writes. The parser, the JSON schema and the differences in a
//! plan all come from it, and the comments on its fields become the schema's descriptions. Sizes are whole MiB and
//! durations whole milliseconds, as a key's suffix shows.

mod account;
mod agent;
mod backup;
mod claim;
mod device;
mod diff;
pub mod failed_units;
mod health;
mod http_text;
mod identity;
pub(crate) mod input;
mod machine;
mod network;
mod parse;
mod partition;
mod placement;
mod rules;
mod runner;
mod schedule;
mod secret;
mod storage;
mod task;
mod units;
mod update;
mod validate;

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{NameError, TenantName, VmId};

pub use account::{Account, NoAccount, OwnNumber};
pub use agent::{Agent, AgentTransport, ENV_AGENT};
pub use backup::Backup;
pub use claim::Claim;
pub use device::{Interface, InterfaceKind, Macvtap, MacvtapMode, is_pci_address};
pub use diff::Difference;
pub use health::{Check, CheckOptions, CheckTarget, Health, HttpOptions, RequestHeader};
pub use http_text::{HeaderName, HeaderValue, PathPrefix, RequestTarget};
pub use identity::{ENV_IDENTITY, IDENTITY_DISK, Identity};
pub use input::{SpecError, SpecProblem};
pub use machine::{Hypervisor, KvmUse, Resources, Restart, VmKind};
pub use network::{Auth, Egress, LAN_NAME_RULE, Lan, Network, NetworkMode, Port, Protocol, is_lan_name};
pub use parse::IgnoredKey;
pub use placement::{
    Constraint, ConstraintOperator, LABEL_LAN, LABEL_NODE, LABEL_VM, MovePolicy, OnPartition, Placement,
    Strategy,
};
pub use runner::RunnerFacts;
pub use schedule::Schedule;
pub use secret::GeneratedSecret;
pub use storage::{
    Backing, DIRECTORY_SIZE_MIB, FileSystem, Share, ShareProtocol, Storage, Volume, VolumeKind,
    is_plain_directory, paths_overlap,
};
pub use task::{
    ARGUMENTS_CREDENTIAL, ENV_ARGUMENTS, arguments_credential, arguments_problem, encode_arguments,
};
pub use units::Unit;
pub use update::{Update, UpdateStrategy};

/// Blixard reserves the labels of VMs and nodes that begin with this.
pub const LABEL_PREFIX: &str = "blixard/";
/// The version of the schema that this program reads and writes.
pub const SPEC_SCHEMA: u32 = 1;

/// The specification of a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "Spec")]
#[expect(clippy::struct_excessive_bools, reason = "each is an independent key")]
pub struct Definition {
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
    #[serde(default, deserialize_with = "some_milliseconds", skip_serializing_if = "is_default")]
    #[schemars(with = "u64", range(max = 3_600_000), transform = units::or_duration)]
    #[schemars(extend("default" = STOP_TIMEOUT_MS))]
    pub stop_timeout_ms: Option<u64>,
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
    #[serde(default, rename = "volumes")]
    pub disks: Vec<Volume>,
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
    /// Those of `secrets` that a deployment creates with a random value if they do not exist, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub generated_secrets: BTreeMap<String, GeneratedSecret>,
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
    /// Runs this many copies of the VM, named `NAME-0`, `NAME-1` and so on, behind one DNS name and the same published
    /// ports. Changing the number restarts nothing.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(min = 1, max = 1000), extend("default" = null))]
    pub replicas: Option<u32>,
    /// Backs up the VM's local volumes with restic. Changing it restarts nothing.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("default" = null))]
    pub backup: Option<Backup>,
    /// Whether a VM without `backup` is backed up each night, if its tenant has exactly one repository.
    #[serde(default = "enabled", skip_serializing_if = "Clone::clone")]
    #[schemars(extend("default" = true))]
    pub auto_backup: bool,
    /// The VM's former name, in the same tenant. The VM takes over its volumes, snapshots, backups and SSH host key. The
    /// key can be removed once the deployment has succeeded.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("default" = null))]
    pub renamed_from: Option<String>,
    /// With `false`, the VM's first deployment leaves it stopped until `blixard vm start`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("default" = null))]
    pub autostart: Option<bool>,
    #[serde(skip)]
    pub runner: RunnerFacts,
    /// How often `deploy --restart` was used. Each deployment copies the number from the VM's current generation.
    #[serde(skip)]
    pub forced_restarts: u64,
    /// The written keys that have no effect. A deployment warns about each.
    #[serde(skip)]
    pub ignored: Vec<IgnoredKey>,
}

/// The default of `stopTimeoutMs`: the 90 seconds that systemd gives a service, and 30 for the rest of the shutdown.
pub const STOP_TIMEOUT_MS: u64 = 120_000;
/// The default that releases up to 0.4.0 have stored.
pub const FORMER_STOP_TIMEOUT_MS: u64 = 30_000;

fn some_milliseconds<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    units::milliseconds(from).map(Some)
}

const fn enabled() -> bool {
    true
}

/// Whether a value is its type's default. Fields that were added to the schema later are only serialised when set, so
/// that the hashes of older specs do not change.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Definition {
    /// A [spec](Self::spec) with these resources, and the first release's defaults for everything else.
    pub fn minimal(vcpus: u32, memory_mib: u64) -> Self {
        Self {
            schema: SPEC_SCHEMA,
            tenant: TenantName::default(),
            kind: VmKind::default(),
            resources: Resources { vcpus, memory_mib, overhead_mib: machine::default_overhead() },
            hypervisor: Hypervisor::default(),
            kvm: KvmUse::default(),
            notify: false,
            can_shutdown: false,
            live_migration: false,
            stop_timeout_ms: Some(FORMER_STOP_TIMEOUT_MS),
            health: Health::default(),
            restart: Restart::default(),
            placement: Placement::default(),
            update: Update::default(),
            account: None,
            interfaces: Vec::new(),
            disks: Vec::new(),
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
            generated_secrets: BTreeMap::new(),
            host_key: false,
            schedule: None,
            timeout_ms: None,
            arguments: None,
            isolated: false,
            replicas: None,
            backup: None,
            auto_backup: true,
            renamed_from: None,
            autostart: None,
            runner: RunnerFacts::default(),
            forced_restarts: 0,
            ignored: Vec::new(),
        }
    }

    /// In milliseconds. A deployment sets the present default, unless the VM's runner is unchanged.
    pub fn stop_timeout(&self) -> u64 {
        self.stop_timeout_ms.unwrap_or(FORMER_STOP_TIMEOUT_MS)
    }

    /// The JSON schema, as committed in `docs/reference/spec-v1.schema.json`.
    pub fn json_schema() -> serde_json::Value {
        schemars::schema_for!(Self).to_value()
    }

    /// The VM or group in `renamedFrom`.
    pub fn former_id(&self) -> Option<VmId> {
        self.resolve(self.renamed_from.as_ref()?)
    }

    /// Whether a new VM waits for `blixard vm start`.
    pub fn starts_stopped(&self) -> bool {
        self.autostart == Some(false)
    }

    /// Resolves `NAME` or `TENANT/NAME`. The parser has checked each name in the definition.
    pub(crate) fn resolve(&self, name: &str) -> Option<VmId> {
        self.parse_id(name).ok()
    }

    fn parse_id(&self, name: &str) -> Result<VmId, NameError> {
        if name.contains('/') { name.parse() } else { format!("{}/{name}", self.tenant).parse() }
    }
}

#[cfg(test)]
mod tests;
