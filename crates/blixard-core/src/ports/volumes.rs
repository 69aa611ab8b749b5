//! The host's disk, as far as volumes of vms are concerned.

use blixard_types::spec::{Account, FileSystem, NoAccount};
use blixard_types::{Epoch, VmId, VolumeId, VolumeName};

use super::BoxFuture;
use crate::state_machine::state::Creation;

/// An imported disk waits in the VM's directory under the volume's name and this suffix.
pub const IMPORT_SUFFIX: &str = ".import";

/// A disk to import as a local volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Import {
    /// The volume. Its VM does not have to exist yet.
    pub volume: VolumeId,
    /// The size of the disk in bytes, holes included.
    pub size: u64,
    /// Whether the disk may take the place of an existing one, which is then kept under another name.
    pub replace: bool,
}

/// An import in progress. If it is dropped before the commit, nothing of it remains.
pub trait ImportWriter: Send {
    /// Writes a range within the disk. Ranges that are never written are holes.
    fn write(&mut self, offset: u64, data: Vec<u8>) -> BoxFuture<'_, Result<(), VolumeError>>;

    /// Makes the disk durable and visible in one step, and returns its absolute path.
    fn commit(self: Box<Self>) -> BoxFuture<'static, Result<String, VolumeError>>;
}

/// The image of a volume, as a runner expects it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeImage {
    /// The volume.
    pub name: VolumeName,
    /// The file, relative to the vm's directory; a shared one may be absolute.
    pub image: String,
    /// Its size in MiB. A local one that is larger is left as it is, an ephemeral one is made anew.
    pub size_mib: u64,
    /// Where it comes from.
    pub origin: ImageOrigin,
    /// The file system of a new one.
    pub fs_type: Option<FileSystem>,
    /// The label of that.
    pub label: Option<String>,
}

/// Where an image comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ImageOrigin {
    /// It stays. One of another life is set aside.
    Local {
        /// The placement that it was made for, or is made for.
        instance: Epoch,
        /// Whether it was made before.
        made: Creation,
    },
    /// It is of this placement. One of another is removed.
    Ephemeral {
        /// The placement.
        instance: Epoch,
    },
    /// It is there already.
    Shared {
        /// Where.
        path: String,
    },
}

/// Why a volume is not as it should be.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    /// It was made, and is gone.
    #[error(
        "the image {image} of volume {volume} was made here and is missing; put it back, with the volume's file below \
         `volumes` in the state directory if that is gone, too; or `blixard volume forget` gives it up, and the vm begins \
         with an empty one"
    )]
    Missing {
        /// The volume.
        volume: VolumeName,
        /// The file.
        image: String,
    },
    /// Something is there that is not ours.
    #[error("{image} exists, but Blixard did not create it for volume {volume}; move it away")]
    Foreign {
        /// The volume.
        volume: VolumeName,
        /// The file.
        image: String,
    },
    /// An unknown file is in the place of a local volume. It may be the disk that the VM should use.
    #[error(
        "the image of volume {} exists, but Blixard did not create it; adopt it with \
         `blixard volume import {volume} {path}`, or move it away",
        volume.name
    )]
    NotImported {
        /// The volume.
        volume: VolumeId,
        /// The file, absolute.
        path: String,
    },
    /// A disk was imported under a name that the spec does not have, and a volume would start empty instead.
    #[error(
        "a disk was imported as volume {imported}, which the VM does not have, and volume {empty} would start empty; \
         rename {path} to {empty}{IMPORT_SUFFIX}, or remove it"
    )]
    UnmatchedImport {
        /// The name that the disk was imported under.
        imported: VolumeName,
        /// A local volume without an image.
        empty: VolumeName,
        /// The imported file, absolute.
        path: String,
    },
    /// An import would take the place of a disk.
    #[error("volume {volume} already has a disk: {path}")]
    Exists {
        /// The volume.
        volume: VolumeId,
        /// That disk, absolute.
        path: String,
    },
    /// An import would fill the file system, on which the Raft log and other volumes may be.
    #[error("not enough space in {path}: an import must leave {reserve_mib} MiB free")]
    NoSpace {
        /// The VM's directory.
        path: String,
        /// The space that an import leaves free.
        reserve_mib: u64,
    },
    /// A path that leads out, or to what is no file.
    #[error("{image} is not a plain file below the vm's directory")]
    NotPlain {
        /// The file.
        image: String,
    },
    /// A shared volume is not where it should be.
    #[error("the shared volume {volume} is not at {path}")]
    NotThere {
        /// The volume.
        volume: VolumeName,
        /// Where it should be.
        path: String,
    },
    /// A user or a group that is not there.
    #[error(transparent)]
    NoAccount(#[from] NoAccount),
    /// The file system was not made.
    #[error("cannot make a file system on volume {volume}: {reason}")]
    Format {
        /// The volume.
        volume: VolumeName,
        /// Why.
        reason: String,
    },
    /// The disk refuses.
    #[error("cannot {action} {path}")]
    Disk {
        /// What was tried.
        action: &'static str,
        /// Where.
        path: String,
        /// Why not.
        #[source]
        cause: std::io::Error,
    },
}

/// Makes and removes images. What it has made it knows by a register of its own, out of reach of the vms, so
/// that no file of another life, and nobody else's, is taken for a volume.
pub trait Volumes: Send + Sync + 'static {
    /// Has every image there, whole and on the disk, for the account that the vm runs under (root without one).
    /// Nothing of the vm runs. Gives the volumes whose images it has made; if it fails, it has made none.
    fn prepare(
        &self,
        vm: VmId,
        account: Option<Account>,
        images: Vec<VolumeImage>,
    ) -> BoxFuture<'_, Result<Vec<VolumeName>, VolumeError>>;

    /// Begins an import. The next [`Self::prepare`] with that local volume makes the committed disk its image, and
    /// renames a file in its place to `<volume>.replaced-<n>`. An imported image does not count as made there: the
    /// caller deletes made images when the start fails.
    fn import(&self, import: Import) -> BoxFuture<'_, Result<Box<dyn ImportWriter>, VolumeError>>;

    /// A placement is over: what is ephemeral goes.
    fn end(&self, vm: VmId) -> BoxFuture<'_, Result<(), VolumeError>>;

    /// Removes a local volume of this life, also where it was set aside; nothing there, or one of another life, is no
    /// error.
    fn delete(&self, vm: VmId, volume: VolumeName, instance: Epoch)
    -> BoxFuture<'_, Result<(), VolumeError>>;

    /// Forgets all of a vm whose directory is gone.
    fn forget(&self, vm: VmId) -> BoxFuture<'_, Result<(), VolumeError>>;
}
