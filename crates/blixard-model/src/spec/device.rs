//! A VM's network interfaces, volumes and PCI devices.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::parse::{duplicate, rule_broken};
use super::{SpecError, units};
use blixard_types::VolumeName;

/// A network interface of a VM. Its settings are fixed when the VM is built.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Interface {
    /// How the interface is attached to the host.
    pub kind: InterfaceKind,
    /// The interface name on the host, at most 15 bytes.
    #[schemars(length(min = 1, max = 15))]
    pub id: String,
    /// The MAC address in the guest, such as `02:00:00:00:00:01`.
    #[schemars(regex(pattern = r"^([0-9a-f]{2}:){5}[0-9a-f]{2}$"))]
    pub mac: String,
    /// The bridge to attach the interface to. By default, the bridge in the host's configuration.
    #[serde(default)]
    pub bridge: Option<String>,
    /// Whether to create the tap interface with multiple queues. This is required if the hypervisor opens one queue per
    /// vCPU.
    #[serde(default)]
    pub multi_queue: bool,
    /// The host's interface and the mode of a macvtap. Only for the kind `macvtap`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub macvtap: Option<Macvtap>,
}

/// How a macvtap is attached to an interface of the host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Macvtap {
    /// The host's interface, such as `eno1`.
    #[schemars(length(min = 1, max = 15))]
    pub link: String,
    /// Which other macvtaps on that interface the guest can reach.
    pub mode: MacvtapMode,
}

/// The mode of a macvtap. See ip-link(8).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "each is the kernel's name of a mode")]
pub enum MacvtapMode {
    Private,
    Vepa,
    Bridge,
    Passthru,
    Source,
}

impl MacvtapMode {
    /// The name that `ip` and the spec use.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Private => "private",
            Self::Vepa => "vepa",
            Self::Bridge => "bridge",
            Self::Passthru => "passthru",
            Self::Source => "source",
        }
    }
}

impl super::Spec {
    /// Whether the spec has the key `interfaces.*.macvtap`, which older releases cannot read.
    #[must_use]
    pub fn has_macvtap(&self) -> bool {
        self.interfaces.iter().any(|interface| interface.macvtap.is_some())
    }
}

/// How an interface is attached to the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum InterfaceKind {
    /// A tap interface that the host creates.
    Tap,
    /// A macvtap on an interface of the host, for plain microvm.nix guests.
    Macvtap,
    /// User-mode networking inside the hypervisor. It needs no setup on the host.
    User,
}

/// A disk of a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Volume {
    /// The volume's name, unique within the VM.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,
    /// The image file, relative to the VM's state directory. A local volume may have an absolute path below one of the
    /// host's `image_directories`, and is then used in place.
    pub image: String,
    /// The volume's size in MiB.
    #[serde(deserialize_with = "units::mebibytes")]
    #[schemars(range(min = 1, max = 1_073_741_824), transform = units::or_size)]
    pub size_mib: u64,
    /// Where the volume's data is stored, and whether it survives when the VM is placed on a host again.
    #[serde(default)]
    pub kind: VolumeKind,
    /// The file system to create on a new volume. By default the volume is left unformatted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fs_type: Option<FileSystem>,
    /// The file system label.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 16))]
    pub label: Option<String>,
}

/// A file system that a host can create on a new volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "each is the name of a file system")]
pub enum FileSystem {
    Ext2,
    Ext3,
    Ext4,
    Xfs,
    Btrfs,
    Vfat,
}

impl FileSystem {
    /// The file system's name as written in a spec and in `mkfs.<name>`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ext2 => "ext2",
            Self::Ext3 => "ext3",
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
            Self::Btrfs => "btrfs",
            Self::Vfat => "vfat",
        }
    }
}

impl FileSystem {
    /// Maximum length of a file system label in bytes (mkfs.fat(8), mkfs.xfs(8), mke2fs(8); btrfs allows more).
    #[must_use]
    pub const fn label_max(self) -> usize {
        match self {
            Self::Vfat => 11,
            Self::Xfs => 12,
            Self::Ext2 | Self::Ext3 | Self::Ext4 | Self::Btrfs => 16,
        }
    }
}

impl Volume {
    /// The volume's name as a [`VolumeName`]. It is never `None` in a validated spec.
    #[must_use]
    pub fn volume_name(&self) -> Option<VolumeName> {
        self.name.parse().ok()
    }
}

/// Where the volume's data is stored, and whether it survives when the VM is placed on a host again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeKind {
    /// The volume is persistent, and stored on one host. The VM can then only run on that host.
    #[default]
    Local,
    /// The volume is created empty each time the VM is placed on a host.
    Ephemeral,
    /// The volume is on shared storage that several hosts can access.
    Shared,
    /// The volume is persistent, and stored in Ceph. The VM can run on every host that has access to it.
    Rbd,
}

/// Whether `text` is a PCI address in the kernel's format (domain, bus, device and function), such as `0000:01:00.0`.
#[must_use]
pub fn is_pci_address(text: &str) -> bool {
    let shape = |letter| if matches!(letter, '0'..='9' | 'a'..='f') { '0' } else { letter };
    text.chars().map(shape).eq("0000:00:00.0".chars())
}

/// Validates the PCI device addresses of a spec.
pub(super) fn check(devices: &[String]) -> Result<(), SpecError> {
    for (at, device) in devices.iter().enumerate() {
        if !is_pci_address(device) {
            let rule = "expected a PCI address such as 0000:01:00.0 (for a USB device, pass through its \
                 controller)";
            return rule_broken(format!("devices[{at}]"), device, rule);
        }
        if devices.iter().take(at).any(|other| other == device) {
            return duplicate(format!("devices[{at}]"), device);
        }
    }
    Ok(())
}
