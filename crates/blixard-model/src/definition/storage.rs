//! The keys `volumes` and `shares`, and the kinds of storage that they declare.

mod rules;

use std::borrow::Cow;
use std::path::Path;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Definition, Hypervisor, is_default, units};
use crate::{STORE_DIR, VolumeName};
pub use rules::{is_plain_directory, paths_overlap};

/// The size that every directory counts as. Placement and quotas use it, so replaying a log depends on it.
pub const DIRECTORY_SIZE_MIB: u64 = 1;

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
    /// The volume's former name. The volume takes over its data, snapshots and backups. Its file system keeps its
    /// `label`, so set that before you remove this key.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(with = "Option<String>", extend("default" = null))]
    pub renamed_from: Option<VolumeName>,
    /// Where the guest mounts the volume. A deployment warns if it changes.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("default" = null))]
    pub mount_point: Option<String>,
}

/// A host directory that is shared with the guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Share {
    /// The tag that the guest uses to mount the shared directory.
    pub tag: String,
    /// The directory on the host. Every host shares `/nix/store`. Any other directory must be in the host's
    /// `shared_directories` setting. With a relative path, Blixard creates a directory for this VM.
    pub source: String,
    /// The protocol with which the directory is shared with the guest: virtiofs or 9p.
    pub protocol: ShareProtocol,
    /// Whether the share is read-only. `/nix/store` is always read-only.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("default" = false))]
    pub read_only: bool,
    /// For virtiofs, the socket that the hypervisor connects to: a file name in the VM's directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub socket: Option<String>,
    /// Whether the directory belongs to this VM alone, and is part of its snapshots, backups and `update.rollbackData`. It then
    /// counts as a volume that is named after the tag. A share with a relative `source` always does.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("default" = false))]
    pub state: bool,
    /// The former name of the volume of a share that holds state.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("default" = null))]
    pub renamed_from: Option<String>,
    /// Where the guest mounts the share.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("default" = null))]
    pub mount_point: Option<String>,
    /// Whether the VM can do without the files that it has written there. Otherwise a writable share keeps the VM on its
    /// host.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("default" = false))]
    pub disposable: bool,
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

    /// Maximum length of a file system label in bytes (mkfs.fat(8), mkfs.xfs(8), mke2fs(8); btrfs allows more).
    pub const fn label_max(self) -> usize {
        match self {
            Self::Vfat => 11,
            Self::Xfs => 12,
            Self::Ext2 | Self::Ext3 | Self::Ext4 | Self::Btrfs => 16,
        }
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

/// The protocol with which the directory is shared with the guest: virtiofs or 9p.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "each is the name of a protocol")]
pub enum ShareProtocol {
    Virtiofs,
    #[serde(rename = "9p")]
    NineP,
}

/// What holds the data of a volume, with its path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Backing<'a> {
    /// An image that Blixard creates and deletes. The path is relative to the VM's directory.
    Image(&'a str),
    /// An image at an absolute path of the host.
    HostImage(&'a str),
    /// A directory that Blixard creates and deletes, for the share with this relative source.
    Directory(&'a str),
    /// A directory at an absolute path of the host.
    HostDirectory(&'a str),
}

impl<'a> Backing<'a> {
    pub fn image(path: &'a str) -> Self {
        if Path::new(path).is_absolute() { Self::HostImage(path) } else { Self::Image(path) }
    }

    pub fn directory(path: &'a str) -> Self {
        if Path::new(path).is_absolute() { Self::HostDirectory(path) } else { Self::Directory(path) }
    }

    pub const fn path(self) -> &'a str {
        let (Self::Image(path) | Self::HostImage(path) | Self::Directory(path) | Self::HostDirectory(path)) =
            self;
        path
    }

    pub const fn is_directory(self) -> bool {
        matches!(self, Self::Directory(_) | Self::HostDirectory(_))
    }

    /// Whether the data is at a path of the host, which Blixard never deletes.
    pub const fn is_in_place(self) -> bool {
        matches!(self, Self::HostImage(_) | Self::HostDirectory(_))
    }

    pub const fn is_managed_image(self) -> bool {
        matches!(self, Self::Image(_))
    }

    pub const fn is_managed_directory(self) -> bool {
        matches!(self, Self::Directory(_))
    }
}

/// A disk, or a share that holds state. The cluster treats both as volumes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Storage<'a> {
    pub name: Cow<'a, str>,
    pub kind: VolumeKind,
    pub backing: Backing<'a>,
    /// A share declares no size.
    pub size_mib: Option<u64>,
    pub fs_type: Option<FileSystem>,
    pub label: Option<&'a str>,
    pub renamed_from: Option<VolumeName>,
    pub mount_point: Option<&'a str>,
}

impl Storage<'_> {
    /// Whether both declare the same volume, apart from its size.
    pub fn is_resized(&self, other: &Storage<'_>) -> bool {
        *self == Storage { size_mib: self.size_mib, ..other.clone() }
    }

    /// `None` only in a definition that is not valid.
    pub fn volume_name(&self) -> Option<VolumeName> {
        self.name.parse().ok()
    }

    /// The `image` of the volume's record.
    pub fn image(&self) -> String {
        self.backing.encode()
    }

    /// The size that placement counts.
    pub fn counted_mib(&self) -> u64 {
        self.size_mib.unwrap_or(DIRECTORY_SIZE_MIB)
    }

    /// Whether the cluster records the volume, so that it has snapshots and backups.
    pub const fn is_recorded(&self) -> bool {
        matches!(self.kind, VolumeKind::Local | VolumeKind::Rbd)
    }
}

impl Volume {
    /// An unformatted local volume.
    pub fn new(name: &str, image: &str, size_mib: u64) -> Self {
        Self {
            name: name.to_owned(),
            image: image.to_owned(),
            size_mib,
            kind: VolumeKind::Local,
            fs_type: None,
            label: None,
            renamed_from: None,
            mount_point: None,
        }
    }

    pub fn storage(&self) -> Storage<'_> {
        Storage {
            name: Cow::Borrowed(&self.name),
            kind: self.kind,
            backing: Backing::decode(&self.image),
            size_mib: Some(self.size_mib),
            fs_type: self.fs_type,
            label: self.label.as_deref(),
            renamed_from: self.renamed_from.clone(),
            mount_point: self.mount_point.as_deref(),
        }
    }
}

impl Share {
    /// A writable share without state.
    pub fn new(tag: &str, source: &str, protocol: ShareProtocol) -> Self {
        Self {
            tag: tag.to_owned(),
            source: source.to_owned(),
            protocol,
            read_only: false,
            socket: None,
            state: false,
            renamed_from: None,
            mount_point: None,
            disposable: false,
        }
    }

    pub fn backing(&self) -> Backing<'_> {
        Backing::directory(&self.source)
    }

    /// Whether this is the host's Nix store.
    pub fn is_store(&self) -> bool {
        self.source == STORE_DIR
    }

    pub fn holds_state(&self) -> bool {
        self.state || self.backing().is_managed_directory()
    }

    pub fn is_writable(&self) -> bool {
        !self.read_only && !self.is_store()
    }

    /// The volume that the share has if it holds state.
    pub(crate) fn storage(&self) -> Storage<'_> {
        Storage {
            name: self.tag.to_ascii_lowercase().replace(['_', '.'], "-").trim_matches('-').to_owned().into(),
            kind: VolumeKind::Local,
            backing: self.backing(),
            size_mib: None,
            fs_type: None,
            label: None,
            renamed_from: self.renamed_from.as_ref().and_then(|name| name.parse().ok()),
            mount_point: self.mount_point.as_deref(),
        }
    }
}

impl Definition {
    /// The disks, and then the shares that hold state.
    pub fn storage(&self) -> impl Iterator<Item = Storage<'_>> {
        let shares = self.shares.iter().enumerate().filter(|(index, _)| self.declares_volume(*index));
        self.disks.iter().map(Volume::storage).chain(shares.map(|(_, share)| share.storage()))
    }

    /// Whether the share at this position adds a volume. A directory that is shared twice is one volume.
    pub(crate) fn declares_volume(&self, index: usize) -> bool {
        let Some(share) = self.shares.get(index).filter(|share| share.holds_state()) else { return false };
        let earlier = self.shares.iter().take(index).filter(|other| other.holds_state()).map(Share::backing);
        self.disks
            .iter()
            .map(|disk| disk.storage().backing)
            .chain(earlier)
            .all(|other| other != share.backing())
    }

    /// The volumes of one kind, with their names.
    pub fn volumes_of(&self, kind: VolumeKind) -> impl Iterator<Item = (VolumeName, Storage<'_>)> {
        let of_kind = self.storage().filter(move |volume| volume.kind == kind);
        of_kind.filter_map(|volume| Some((volume.volume_name()?, volume)))
    }

    pub fn volume(&self, name: &VolumeName) -> Option<Storage<'_>> {
        self.storage().find(|volume| volume.name == name.as_str())
    }

    /// The volume of a share that holds state.
    pub fn volume_of(&self, share: &Share) -> Option<Storage<'_>> {
        self.storage().find(|volume| volume.backing == share.backing())
    }

    pub fn has_volumes(&self) -> bool {
        self.storage().next().is_some()
    }

    pub fn has_volume(&self, kind: VolumeKind) -> bool {
        self.storage().any(|volume| volume.kind == kind)
    }

    pub fn renames_volumes(&self) -> bool {
        self.storage().any(|storage| storage.renamed_from.is_some())
    }

    /// The shares to which the guest can write.
    pub fn writable_shares(&self) -> impl Iterator<Item = &Share> {
        self.shares.iter().filter(|share| share.is_writable())
    }

    /// The images and directories of the host that the VM's local volumes use in place.
    pub fn places(&self) -> impl Iterator<Item = Backing<'_>> {
        self.volumes_of(VolumeKind::Local)
            .map(|(_, volume)| volume.backing)
            .filter(|backing| backing.is_in_place())
    }

    /// The paths of the images among the [places](Self::places).
    pub fn host_images(&self) -> impl Iterator<Item = &str> {
        self.places().filter(|place| !place.is_directory()).map(Backing::path)
    }

    /// Whether the volumes can be copied while the guest runs. A single directory needs no help from the hypervisor.
    pub fn copies_while_running(&self) -> bool {
        let local: Vec<_> = self.volumes_of(VolumeKind::Local).collect();
        self.hypervisor == Hypervisor::Qemu
            || matches!(local.as_slice(), [(_, only)] if only.backing.is_directory())
    }
}
