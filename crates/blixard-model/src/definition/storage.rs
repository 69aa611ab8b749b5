//! The keys `volumes` and `shares`, and the kinds of storage that they declare.

use std::path::Path;

use crate::spec::{FileSystem, ShareProtocol, VolumeKind, input};
use blixard_types::{STORE_DIR, VolumeName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Definition, is_default};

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
    #[serde(deserialize_with = "input::mebibytes")]
    #[schemars(range(min = 1, max = 1_073_741_824), transform = input::or_size)]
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
    pub name: String,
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
    /// Whether the cluster records the volume, so that it has snapshots and backups.
    pub const fn is_recorded(&self) -> bool {
        matches!(self.kind, VolumeKind::Local | VolumeKind::Rbd)
    }
}

impl Volume {
    fn storage(&self) -> Storage<'_> {
        Storage {
            name: self.name.clone(),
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
    pub fn holds_state(&self) -> bool {
        self.state || Backing::directory(&self.source).is_managed_directory()
    }

    pub fn is_writable(&self) -> bool {
        !self.read_only && self.source != STORE_DIR
    }

    /// The volume that the share has if it holds state.
    pub(crate) fn storage(&self) -> Storage<'_> {
        Storage {
            name: self.tag.to_ascii_lowercase().replace(['_', '.'], "-").trim_matches('-').to_owned(),
            kind: VolumeKind::Local,
            backing: Backing::directory(&self.source),
            size_mib: None,
            fs_type: None,
            label: None,
            renamed_from: self.renamed_from.as_ref().and_then(|name| name.parse().ok()),
            mount_point: self.mount_point.as_deref(),
        }
    }
}

impl Definition {
    pub fn renames_volumes(&self) -> bool {
        self.storage().iter().any(|storage| storage.renamed_from.is_some())
    }

    /// The disks, and then the shares that hold state. A directory that is shared twice is one volume.
    pub fn storage(&self) -> Vec<Storage<'_>> {
        let mut all: Vec<_> = self.volumes.iter().map(Volume::storage).collect();
        for storage in self.shares.iter().filter(|share| share.holds_state()).map(Share::storage) {
            if all.iter().all(|other| other.backing != storage.backing) {
                all.push(storage);
            }
        }
        all
    }
}
