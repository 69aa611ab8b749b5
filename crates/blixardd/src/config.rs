//! The daemon's configuration: keys, defaults and validation.

mod cluster;
pub(crate) mod directories;
mod excerpt;
mod fencing;
mod limits;
mod listeners;
mod log_filter;
mod network;
mod traces;
mod transfer;
mod units;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use blixard_core::model::{CPU_OVERCOMMIT, GENERATIONS_KEPT, Role, Roles, SharedStorage};
use blixard_model::definition::{Account, Hypervisor, LABEL_PREFIX, is_pci_address};
use blixard_model::{NodeAddress, NodeName, TenantName, VolumeName};
use serde::Deserialize;

pub(crate) use cluster::Cluster;
pub(crate) use directories::{SharedDirectory, uses};
pub(crate) use fencing::Fencing;
pub(crate) use limits::{Builder, Evaluation, Sources};
pub(crate) use listeners::Cache;
pub(crate) use transfer::Transfer;

/// The configuration file. Unknown keys are rejected.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Config {
    pub(crate) node: Node,
    pub(crate) storage: Storage,
    pub(crate) api: Api,
    pub(crate) cluster: Cluster,
    pub(crate) fencing: Fencing,
    pub(crate) host: Host,
    pub(crate) nix: Nix,
    pub(crate) sources: Sources,
    pub(crate) evaluation: Evaluation,
    pub(crate) builder: Builder,
    pub(crate) transfer: Transfer,
    pub(crate) cache: Cache,
    pub(crate) network: network::Network,
    pub(crate) ingress: network::Ingress,
    pub(crate) metrics: listeners::Metrics,
    pub(crate) tracing: traces::Tracing,
    pub(crate) web: listeners::Web,
    pub(crate) log: Log,
}

/// The `[node]` table of the configuration file.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Node {
    /// The node's name in the cluster. Defaults to the host name.
    pub(crate) name: Option<NodeName>,
    pub(crate) roles: Roles,
    /// Labels of this node, which the placement constraints of VMs are matched against.
    pub(crate) labels: BTreeMap<String, String>,
}

/// The `[api]` table of the configuration file.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Api {
    /// The Unix socket for local callers.
    pub(crate) socket: PathBuf,
    /// The group whose members may use the socket, in addition to root.
    pub(crate) group: String,
    /// The address on which a server accepts API tokens, over TLS.
    pub(crate) listen: Option<NodeAddress>,
}

/// The `[host]` table of the configuration file.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Host {
    /// Directory for persistent VM files, which are in `vms/<tenant>/<name>` below it.
    pub(crate) state_dir: PathBuf,
    /// Directory for VM sockets, which are in `<tenant>/<name>` below it. Must be below /run.
    pub(crate) runtime_dir: PathBuf,
    /// The network bridge for VM tap interfaces whose spec does not name a bridge.
    pub(crate) bridge: Option<String>,
    /// The `ip` program, which creates tap devices.
    pub(crate) ip_command: PathBuf,
    /// Maximum number of guest vCPUs that may be scheduled per host CPU.
    pub(crate) cpu_overcommit: u32,
    /// Memory that is not offered to VMs, in MiB.
    pub(crate) memory_reserve_mib: Option<u64>,
    /// The memory that VMs may declare, as a percentage of what the reserve leaves.
    pub(crate) memory_overcommit_percent: u64,
    /// Disk space for VM volumes, in MiB. Defaults to the space available on the file system of `state_dir`.
    pub(crate) disk_mib: Option<u64>,
    /// The tenants whose VMs may run here. Empty means all.
    pub(crate) tenants: BTreeSet<TenantName>,
    /// The hypervisors that VMs on this host may use. Empty means all.
    pub(crate) hypervisors: BTreeSet<Hypervisor>,
    /// The volumes on storage that several hosts can access, by volume name.
    pub(crate) shared_volumes: BTreeMap<VolumeName, SharedVolume>,
    /// The Ceph pool of the volumes of the kind `rbd`.
    pub(crate) ceph: Option<blixard_storage::CephAccess>,
    /// Host directories that may be shared with guests, by absolute path.
    pub(crate) shared_directories: BTreeMap<String, SharedDirectory>,
    /// The directories below which volumes may have absolute images.
    pub(crate) image_directories: BTreeSet<String>,
    /// Addresses of the PCI devices available for passthrough.
    pub(crate) devices: BTreeSet<String>,
    /// Absolute path of `virtiofsd`. By default the usual locations are searched.
    pub(crate) virtiofsd_command: Option<PathBuf>,
    /// Absolute path of `blixard-lease`, the program that kills this host's VMs when its lease expires. The default is
    /// next to the daemon's binary.
    pub(crate) lease_command: Option<PathBuf>,
    /// Absolute path of the directory with VM secrets, which has one subdirectory per tenant.
    pub(crate) credentials_dir: PathBuf,
    /// The Unix accounts that a VM's spec may choose to run as.
    pub(crate) accounts: Vec<Account>,
}

/// An entry of `[host.shared_volumes]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SharedVolume {
    /// Absolute path of the file or block device.
    pub(crate) path: PathBuf,
    /// Whether the shared volume's storage rejects writes from a host that the cluster has declared lost.
    #[serde(default)]
    pub(crate) fenced: bool,
}

impl Host {
    /// The paths of the shared volumes.
    pub(crate) fn shared_paths(&self) -> BTreeMap<VolumeName, String> {
        let path = |volume: &SharedVolume| volume.path.display().to_string();
        self.shared_volumes.iter().map(|(name, volume)| (name.clone(), path(volume))).collect()
    }

    /// This host's shared volumes, in the form in which they are reported to the cluster.
    pub(crate) fn shared(&self) -> BTreeMap<VolumeName, SharedStorage> {
        let storage = |is_fenced| if is_fenced { SharedStorage::Fenced } else { SharedStorage::Unfenced };
        self.shared_volumes.iter().map(|(name, volume)| (name.clone(), storage(volume.fenced))).collect()
    }
}

/// The `[nix]` table of the configuration file.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Nix {
    pub(crate) command: PathBuf,
    /// The `nix-store` program.
    pub(crate) store_command: PathBuf,
    /// The directory for Blixard's GC roots.
    pub(crate) gc_roots: PathBuf,
}

/// The `[log]` table of the configuration file.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Log {
    /// Log levels by module, as in `info,blixard_host=debug`.
    pub(crate) filter: String,
}

impl Default for Node {
    fn default() -> Self {
        let roles = [Role::Server, Role::Host, Role::Builder].into();
        Self { name: None, roles, labels: BTreeMap::new() }
    }
}

impl Default for Api {
    fn default() -> Self {
        Self { socket: "/run/blixard/blixardd.sock".into(), group: "blixard".to_owned(), listen: None }
    }
}

impl Default for Host {
    fn default() -> Self {
        let (state_dir, runtime_dir) = ("/var/lib/blixard".into(), "/run/blixard-vms".into());
        Self {
            state_dir,
            runtime_dir,
            bridge: None,
            ip_command: "ip".into(),
            cpu_overcommit: CPU_OVERCOMMIT,
            memory_reserve_mib: None,
            memory_overcommit_percent: 100,
            shared_volumes: BTreeMap::new(),
            ceph: None,
            shared_directories: BTreeMap::new(),
            image_directories: BTreeSet::new(),
            devices: BTreeSet::new(),
            virtiofsd_command: None,
            lease_command: None,
            credentials_dir: "/etc/blixard/credentials".into(),
            accounts: vec![Account { user: "microvm".to_owned(), group: "kvm".to_owned() }],
            disk_mib: None,
            tenants: BTreeSet::new(),
            hypervisors: BTreeSet::new(),
        }
    }
}

impl Default for Nix {
    fn default() -> Self {
        let (command, store_command) = ("nix".into(), "nix-store".into());
        Self { command, store_command, gc_roots: "/nix/var/nix/gcroots/blixard".into() }
    }
}

impl Default for Log {
    fn default() -> Self {
        // openraft logs every heartbeat at info level, and warns 30 times a second about a peer that is down. Our own
        // code logs peer problems once.
        Self { filter: "info,openraft=error".to_owned() }
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    #[error("cannot read the configuration {}", .file.display())]
    Read { file: PathBuf, source: std::io::Error },
    /// The file is not valid TOML. `reason` is the parser's message.
    #[error("invalid configuration {}: {reason}", .file.display())]
    Syntax { file: PathBuf, reason: String },
    /// A key is unknown or has an invalid value. `key` is in dotted form, such as `host.state_dir`.
    #[error("invalid configuration {}: {key}: {reason}", .file.display())]
    Key { file: PathBuf, key: String, reason: String },
}

impl Config {
    /// Reads and validates a configuration file.
    pub(crate) fn load(file: &Path) -> Result<Self, ConfigError> {
        let text = crate::file::read_text(file)
            .map_err(|source| ConfigError::Read { file: file.to_owned(), source })?;
        Self::parse(file, &text)
    }

    fn parse(file: &Path, text: &str) -> Result<Self, ConfigError> {
        let mut table = text.parse::<toml::Table>().map_err(|error| ConfigError::Syntax {
            file: file.to_owned(),
            reason: excerpt::syntax(text, &error) + &units::hint(text, &error).unwrap_or_default(),
        })?;
        let wrong = |key: String, reason: String| ConfigError::Key {
            file: file.to_owned(),
            key: excerpt::quote(&key),
            reason: excerpt::reason(&reason),
        };
        units::resolve(&mut table).map_err(|(key, reason)| wrong(key, reason))?;
        let config: Self = serde_path_to_error::deserialize(toml::Value::Table(table)).map_err(|error| {
            let key = error.path().to_string();
            wrong(key, describe_types(error.into_inner().message().trim_end()))
        })?;
        let config = config.normalized();
        config.check().map_err(|InvalidKey { key, reason }| wrong(key.to_owned(), reason))?;
        Ok(config)
    }

    /// Removes redundant slashes from the configured paths. systemd rejects them in a runtime directory, and paths are
    /// compared as text.
    fn normalized(mut self) -> Self {
        let Host { state_dir, runtime_dir, credentials_dir, .. } = &mut self.host;
        for path in [&mut self.storage.data_dir, state_dir, runtime_dir, credentials_dir] {
            *path = path.components().collect();
        }
        self
    }

    /// Fails with the first invalid key.
    fn check(&self) -> Result<(), InvalidKey> {
        let Self { node, api, host, .. } = self;
        ensure_absolute("storage.data_dir", Some(&self.storage.data_dir))?;
        ensure_absolute("api.socket", Some(&api.socket))?;
        ensure_absolute("host.state_dir", Some(&host.state_dir))?;
        ensure_absolute("host.runtime_dir", Some(&host.runtime_dir))?;
        ensure_absolute("host.credentials_dir", Some(&host.credentials_dir))?;
        ensure_absolute("nix.gc_roots", Some(&self.nix.gc_roots))?;
        if !host.runtime_dir.starts_with("/run") || host.runtime_dir == Path::new("/run") {
            let path = host.runtime_dir.display();
            let reason =
                format!("{path} must be below /run, because systemd creates it as a runtime directory");
            return invalid("host.runtime_dir", reason);
        }
        if api.socket.parent() == Some(host.runtime_dir.as_path()) {
            let reason =
                "must not be the directory of `api.socket`, which systemd empties when the daemon stops";
            return invalid("host.runtime_dir", reason);
        }
        self.sources.check()?;
        self.evaluation.check()?;
        self.builder.check()?;
        self.transfer.check()?;
        self.cache.check()?;
        self.network.check()?;
        self.ingress.check(&node.roles)?;
        self.cluster.check()?;
        self.fencing.check()?;
        ensure_absolute("host.lease_command", host.lease_command.as_deref())?;
        self.tracing.check()?;
        self.storage.check()?;
        directories::check(self)?;
        self.host.ceph.as_ref().map_or(Ok(()), directories::check_ceph)?;
        listeners::check_metrics(self)?;
        if let Some(device) = host.devices.iter().find(|device| !is_pci_address(device)) {
            return invalid("host.devices", format!("{device:?} is not a PCI address such as 0000:01:00.0"));
        }
        listeners::check_web(self)?;
        let is_server = node.roles.contains(&Role::Server);
        ensure(!node.roles.is_empty(), "node.roles", "must contain at least one role")?;
        if !is_server && node.roles.contains(&Role::Builder) {
            return invalid("node.roles", "the `builder` role requires the `server` role");
        }
        if api.listen.is_some() {
            ensure(is_server, "api.listen", "only a node with the `server` role accepts API tokens")?;
            let reason = "must have another port than `cluster.listen`, such as 7443";
            ensure(api.listen != self.cluster.listen, "api.listen", reason)?;
        }
        if let Some(label) = node.labels.keys().find(|label| label.starts_with(LABEL_PREFIX)) {
            return invalid("node.labels", format!("{label}: the prefix blixard/ is reserved"));
        }
        let reason = "must be between 100, which overcommits nothing, and 1000";
        ensure(
            (100..=1000).contains(&host.memory_overcommit_percent),
            "host.memory_overcommit_percent",
            reason,
        )?;
        ensure(host.cpu_overcommit >= 1, "host.cpu_overcommit", "must be at least 1")?;
        match self.log.filter.parse::<tracing_subscriber::EnvFilter>() {
            Ok(_) => Ok(()),
            Err(error) => invalid("log.filter", error.to_string()),
        }
    }
}

/// A key whose value has the right type, but is not allowed.
#[derive(Debug, PartialEq, Eq)]
struct InvalidKey {
    key: &'static str,
    reason: String,
}

fn invalid(key: &'static str, reason: impl Into<String>) -> Result<(), InvalidKey> {
    Err(InvalidKey { key, reason: reason.into() })
}

fn ensure(is_valid: bool, key: &'static str, reason: impl Into<String>) -> Result<(), InvalidKey> {
    if is_valid { Ok(()) } else { invalid(key, reason) }
}

fn ensure_absolute(key: &'static str, path: Option<&Path>) -> Result<(), InvalidKey> {
    let Some(path) = path else { return Ok(()) };
    ensure(path.is_absolute(), key, format!("{} is not an absolute path", path.display()))
}

/// Replaces Rust type names in a serde error with descriptions.
fn describe_types(refusal: &str) -> String {
    let names = [
        // Every 16-bit setting is a port.
        ("expected u16", "expected a port number from 1 to 65535"),
        ("expected u32", "expected a whole number from 0 to 4294967295"),
        ("expected usize", "expected a whole number"),
        ("expected u64", "expected a whole number, 0 or more"),
    ];
    names.iter().fold(refusal.to_owned(), |text, (name, words)| text.replace(name, words))
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Storage {
    /// Directory for the replicated log, its checkpoints, and the node's identity.
    pub(crate) data_dir: PathBuf,
    /// The number of generations that each VM keeps while this server leads.
    pub(crate) keep_generations: usize,
    /// Released closures are deleted while the Nix store has less free space than this.
    pub(crate) gc_below_mib: u64,
}

impl Default for Storage {
    fn default() -> Self {
        Self { data_dir: "/var/lib/blixard".into(), keep_generations: GENERATIONS_KEPT, gc_below_mib: 10_240 }
    }
}

impl Storage {
    pub(crate) fn gc_below_bytes(&self) -> u64 {
        self.gc_below_mib.saturating_mul(1 << 20)
    }

    fn check(&self) -> Result<(), InvalidKey> {
        let is_valid = (1..=GENERATIONS_KEPT).contains(&self.keep_generations);
        ensure(is_valid, "storage.keep_generations", format!("must be between 1 and {GENERATIONS_KEPT}"))
    }
}

#[cfg(test)]
mod tests;
