//! The host resources that a declared tenant may use.

use std::collections::BTreeSet;
use std::fmt;

use blixard_model::definition::{
    Egress, InterfaceKind, LABEL_VM, NetworkMode, VolumeKind, is_pci_address, is_plain_directory,
};
use blixard_model::{Definition, Domain, Subnet, TenantName, VmId, VolumeName};
use serde::{Deserialize, Serialize};

use super::{PolicyError, number};

/// The host resources that a tenant's VMs may use. The default is none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default, expecting = "an attribute set")]
pub struct Allow {
    /// The ports that VMs may publish, with TCP or UDP.
    #[serde(deserialize_with = "number::ports")]
    pub ports: BTreeSet<u16>,
    /// The host directories that VMs may share. Subdirectories are not included.
    pub directories: BTreeSet<String>,
    /// The PCI devices that VMs may pass through.
    pub devices: BTreeSet<String>,
    /// The bridges that taps may name.
    pub bridges: BTreeSet<String>,
    /// Whether VMs may use the network mode `lan`, macvtaps, and taps on the host's default bridge.
    pub lan: bool,
    /// The Unix users and groups that may run a hypervisor.
    pub accounts: BTreeSet<String>,
    pub shared_volumes: BTreeSet<VolumeName>,
    /// Whether VMs may set `placement.preempts`, which can stop the VMs of any tenant.
    pub preemption: bool,
    /// The domains that VMs may have. A wildcard allows every name below it.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub domains: BTreeSet<Domain>,
    /// The widest `network.egress`. A stored policy without it allows everything.
    #[serde(skip_serializing_if = "Egress::is_all")]
    pub egress: Egress,
    /// The ranges beyond `egress` that `network.allowTo` may name.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub networks: BTreeSet<Subnet>,
    /// The names that `network.lans` may have.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub lans: BTreeSet<String>,
    /// The directories below which images may be used in place.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub image_directories: BTreeSet<String>,
}

/// Something outside its tenant that a VM's spec uses.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HostResource {
    Port(u16),
    Directory(String),
    /// Listed in addition to `Directory`, so that a share that is no longer allowed cannot become writable.
    WritableDirectory(String),
    Device(String),
    Bridge(String),
    Lan,
    Account(String),
    SharedVolume(VolumeName),
    Preemption,
    /// An affinity rule that names a VM of this other tenant. No policy allows it.
    AffinityTo(TenantName),
    /// Not part of a spec, so [`HostResource::of`] never lists it.
    Domain(Domain),
    /// Each narrower value is listed too, so that a VM that exceeds the policy can approach it.
    Egress(Egress),
    Network(Subnet),
    NamedLan(String),
    Image(String),
}

impl HostResource {
    /// The resources that a VM with this spec uses.
    pub fn of(vm: &VmId, spec: &Definition) -> BTreeSet<Self> {
        let mut used: BTreeSet<Self> =
            spec.ports.values().filter_map(|port| port.publish).map(Self::Port).collect();
        used.extend(spec.host_images().map(|path| Self::Image(path.to_owned())));
        for share in spec.shares.iter().filter(|share| share.backing().is_in_place()) {
            used.insert(Self::Directory(share.source.clone()));
            let is_writable = !share.read_only && !share.is_store();
            used.extend(is_writable.then(|| Self::WritableDirectory(share.source.clone())));
        }
        used.extend(spec.devices.iter().cloned().map(Self::Device));
        used.extend(spec.interfaces.iter().filter_map(|interface| {
            match (interface.kind, &interface.bridge) {
                (InterfaceKind::User, _) => None,
                (InterfaceKind::Tap, Some(bridge)) => Some(Self::Bridge(bridge.clone())),
                (InterfaceKind::Tap | InterfaceKind::Macvtap, _) => Some(Self::Lan),
            }
        }));
        used.extend((spec.network_mode() == Some(NetworkMode::Lan)).then_some(Self::Lan));
        used.extend(spec.lans().map(|(name, _)| Self::NamedLan(name.to_owned())));
        let accounts = spec.account.iter().flat_map(|account| [&account.user, &account.group]);
        used.extend(accounts.cloned().map(Self::Account));
        used.extend(spec.volumes_of(VolumeKind::Shared).map(|(name, _)| Self::SharedVolume(name)));
        used.extend(spec.placement.preempts.then_some(Self::Preemption));
        used.extend(
            [Egress::Internet, Egress::All]
                .into_iter()
                .filter(|egress| *egress <= spec.egress())
                .map(Self::Egress),
        );
        used.extend(spec.network.iter().flat_map(|network| &network.allow_to).copied().map(Self::Network));
        let rules = [&spec.placement.affinity, &spec.placement.anti_affinity];
        let peers = rules.into_iter().filter_map(|rule| rule.get(LABEL_VM)?.parse::<VmId>().ok());
        let foreign = peers.filter(|peer| peer.tenant() != vm.tenant());
        used.extend(foreign.map(|peer| Self::AffinityTo(peer.tenant().clone())));
        used
    }

    /// The key in `allow` that covers this resource.
    pub const fn key(&self) -> Option<&'static str> {
        Some(match self {
            Self::Port(_) => "ports",
            Self::Directory(_) | Self::WritableDirectory(_) => "directories",
            Self::Device(_) => "devices",
            Self::Bridge(_) => "bridges",
            Self::Image(_) => "imageDirectories",
            Self::Lan => "lan",
            Self::NamedLan(_) => "lans",
            Self::Account(_) => "accounts",
            Self::SharedVolume(_) => "sharedVolumes",
            Self::Preemption => "preemption",
            Self::Domain(_) => "domains",
            Self::Egress(_) => "egress",
            Self::Network(_) => "networks",
            Self::AffinityTo(_) => return None,
        })
    }
}

impl fmt::Display for HostResource {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Port(port) => write!(out, "the published port {port}"),
            Self::Directory(path) => write!(out, "the host directory {path}"),
            Self::WritableDirectory(path) => write!(out, "the host directory {path} with write access"),
            Self::Device(address) => write!(out, "the PCI device {address}"),
            Self::Bridge(name) => write!(out, "the bridge {name}"),
            Self::NamedLan(name) => write!(out, "the LAN {name}"),
            Self::Image(path) => write!(out, "the image {path}"),
            Self::Lan => out.write_str("the host's LAN"),
            Self::Account(name) => write!(out, "the host account {name}"),
            Self::SharedVolume(name) => write!(out, "the shared volume {name}"),
            Self::Preemption => out.write_str("`placement.preempts`"),
            Self::Domain(domain) => write!(out, "the domain {domain}"),
            Self::Egress(Egress::All) => out.write_str("outbound connections to private networks"),
            Self::Egress(_) => out.write_str("outbound connections to the Internet"),
            Self::Network(subnet) => write!(out, "outbound connections to {subnet}"),
            Self::AffinityTo(tenant) => write!(out, "an affinity rule that names a VM of tenant {tenant}"),
        }
    }
}

impl Allow {
    pub fn permits(&self, resource: &HostResource) -> bool {
        match resource {
            HostResource::Port(port) => self.ports.contains(port),
            HostResource::Directory(path) | HostResource::WritableDirectory(path) => {
                self.directories.contains(path)
            }
            HostResource::Device(address) => self.devices.contains(address),
            HostResource::Bridge(name) => self.bridges.contains(name),
            HostResource::Image(path) => {
                self.image_directories.iter().any(|above| std::path::Path::new(path).starts_with(above))
            }
            HostResource::Lan => self.lan,
            HostResource::NamedLan(name) => self.lans.contains(name),
            HostResource::Account(name) => self.accounts.contains(name),
            HostResource::SharedVolume(name) => self.shared_volumes.contains(name),
            HostResource::Preemption => self.preemption,
            HostResource::AffinityTo(_) => false,
            HostResource::Domain(domain) => self.domains.iter().any(|allowed| allowed.contains(domain)),
            HostResource::Egress(egress) => *egress <= self.egress,
            HostResource::Network(subnet) => {
                self.egress.covers(*subnet) || self.networks.iter().any(|allowed| allowed.contains(*subnet))
            }
        }
    }

    /// Rejects values that no spec can contain, because they are probably typos.
    pub(super) fn validate(&self, key: &str) -> Result<(), PolicyError> {
        let check = |name: &str, values: &BTreeSet<String>, is_valid: fn(&str) -> bool, expected: &str| {
            values.iter().find(|value| !is_valid(value)).map_or(Ok(()), |value| {
                Err(PolicyError::at(&format!("{key}.{name}"), format!("expected {expected}, got {value:?}")))
            })
        };
        let directory = "an absolute path without `.`, `..` or a trailing slash";
        check("directories", &self.directories, is_plain_directory, directory)?;
        check("imageDirectories", &self.image_directories, is_plain_directory, directory)?;
        check("devices", &self.devices, is_pci_address, "a PCI address such as 0000:01:00.0")?;
        check("lans", &self.lans, blixard_model::definition::is_lan_name, "the name of a LAN")?;
        check("bridges", &self.bridges, |name| is_name(name, 15), "an interface name")?;
        check("accounts", &self.accounts, |name| is_name(name, 31), "the name of a Unix user or group")
    }
}

fn is_name(text: &str, max_bytes: usize) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (1..=max_bytes).contains(&text.len()) && text.bytes().all(plain)
}
