//! Volume images on a host's disk.

use async_trait::async_trait;
use blixard_model::codec::HasBacking;
use blixard_model::definition::{Account, FileSystem, NoAccount};
use blixard_model::{Backing, Epoch, VmId, VolumeId, VolumeName};

use super::BoxFuture;
use crate::model::Creation;

/// The file name suffix of an imported disk image that waits in the VM's directory, after the volume's name.
pub const IMPORT_SUFFIX: &str = ".import";

/// A disk to import as a local volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Import {
    /// The volume to import the disk as. Its VM does not have to exist yet.
    pub volume: VolumeId,
    /// The size of the disk in bytes, holes included.
    pub size: u64,
    /// Whether the imported disk may take the place of an existing one, which is then kept under another name.
    pub replace: bool,
}

/// A disk import in progress. If it is dropped before the commit, nothing of it remains.
#[async_trait]
pub trait ImportWriter: Send {
    /// Writes a range of the disk that is being imported. Ranges that are never written stay sparse.
    async fn write(&mut self, offset: u64, data: Vec<u8>) -> Result<(), VolumeError>;

    /// Completes the import: makes the disk image durable and visible in one step, and returns its absolute path.
    fn commit(self: Box<Self>) -> BoxFuture<'static, Result<String, VolumeError>>;
}

/// The disk image of a volume, as the VM's hypervisor expects it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeImage {
    pub name: VolumeName,
    /// The volume's disk image file, as in its spec.
    pub image: String,
    /// The volume's requested size. If the existing image is larger, a local one is left as it is and an ephemeral one
    /// is recreated.
    pub size_mib: u64,
    pub origin: ImageOrigin,
    /// The file system to create on a new disk image.
    pub fs_type: Option<FileSystem>,
    /// The file system label.
    pub label: Option<String>,
    /// Whether it is a share that the hypervisor itself serves, under its account.
    pub is_9p: bool,
    /// Whether the runner opens the volume's overlay instead of its image, if that exists.
    pub may_have_overlay: bool,
}

impl HasBacking for VolumeImage {
    fn backing(&self) -> Backing<'_> {
        Backing::decode(&self.image)
    }
}

impl VolumeImage {
    /// Whether a VM has run on it.
    pub const fn has_data(&self) -> bool {
        matches!(self.origin, ImageOrigin::Local { made: Creation::Created, .. })
    }
}

/// Why a volume's path does not have its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Loss {
    Replaced,
    Missing,
    /// Nothing is mounted at this mount point. A locked ZFS dataset looks like that too.
    NotMounted(String),
    /// The directory is encrypted, and lacks its key.
    Locked,
}

impl Loss {
    /// The restore comes first, because the other remedies can end with a VM that runs without its data.
    fn explain(&self, vm: &VmId, path: &str) -> String {
        let restore = format!("run `blixard backup restore {vm}`");
        let accept =
            format!("if you have moved the data to {path}, run `blixard volume choose {vm} --current`");
        let forget = format!("to start without it, run `blixard volume forget {vm}`");
        match self {
            Self::Replaced => {
                format!("{path} has been replaced; to get the data back, {restore}; {accept}; {forget}")
            }
            Self::Missing => format!(
                "{path} is missing; to get the data back, create its directory and {restore}; {forget}"
            ),
            Self::NotMounted(mount) => format!(
                "it is on the file system at {mount}, which is not mounted or is locked; mount that, or mount a new one and \
                 {restore}; {accept}; {forget}"
            ),
            Self::Locked => format!("{path} is encrypted and locked; unlock it, or replace it and {restore}"),
        }
    }
}

/// The lifetime and origin of a volume's disk image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ImageOrigin {
    /// A persistent disk image on this host. An image left by an earlier volume with the same name is moved aside.
    Local {
        /// The epoch in which the volume was created, which identifies this instance of it.
        instance: Epoch,
        /// Whether the volume's disk image was already created.
        made: Creation,
    },
    /// A disk image that lasts for one placement (epoch) of the VM. One from another epoch is deleted.
    Ephemeral { instance: Epoch },
    /// An existing file or device that Blixard does not manage.
    Shared { path: String },
}

/// Why a volume operation failed.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    /// The volume's disk image was created, and has since disappeared.
    #[error(
        "the image {image} of volume {volume} is missing: if its disk is lost, run `blixard backup restore`; otherwise put \
         it back (and its record under `volumes` in the state directory), or run `blixard volume forget` to start the \
         VM with an empty volume"
    )]
    Missing { volume: VolumeName, image: String },
    #[error("the data of volume {} is not there: {}", volume.name, loss.explain(&volume.vm, path))]
    Lost { volume: VolumeId, path: String, loss: Loss },
    #[error(
        "{image} exists, but Blixard did not create it for volume {volume}; move it to another directory, and keep it if it holds data"
    )]
    Foreign { volume: VolumeName, image: String },
    /// A file that Blixard did not create is at the path of a local volume's image. It may be the disk that the VM
    /// should use.
    #[error(
        "the image of volume {} exists, but Blixard did not create it; adopt it with \
         `blixard volume import {volume} {path}`, or move it away",
        volume.name
    )]
    NotImported {
        volume: VolumeId,
        /// The absolute path of the disk image that Blixard did not create.
        path: String,
    },
    /// A disk was imported under a volume name that the VM's spec does not have, so one of the VM's volumes would start
    /// empty.
    #[error(
        "a disk was imported as volume {imported}, which the VM does not have, and volume {empty} would start empty; \
         rename {path} to {empty}{IMPORT_SUFFIX}, or remove it"
    )]
    UnmatchedImport {
        imported: VolumeName,
        empty: VolumeName,
        /// The absolute path of the imported disk image.
        path: String,
    },
    #[error("volume {volume} already has a disk: {path}")]
    Exists {
        volume: VolumeId,
        /// The absolute path of the existing disk.
        path: String,
    },
    /// An import would fill the file system, on which the Raft log and other volumes may be.
    #[error("not enough space in {path}: an import must leave {reserve_mib} MiB free")]
    NoSpace {
        /// The VM's state directory, which the disk is imported into.
        path: String,
        reserve_mib: u64,
    },
    /// The disk image's path escapes the VM's directory, or is not a regular file.
    #[error("{image} is not a regular file, or its path has a symbolic link")]
    NotPlain { image: String },
    /// About a share that holds state, or an image at an absolute path.
    #[error("cannot use {path}: {reason}")]
    Place { path: String, reason: String },
    #[error("shared volume {volume} does not exist at {path}")]
    NotThere { volume: VolumeName, path: String },
    #[error(transparent)]
    NoAccount(#[from] NoAccount),
    #[error("cannot create a file system on volume {volume}: {reason}")]
    Format { volume: VolumeName, reason: String },
    #[error("cannot {action} {path} (volume storage)")]
    Disk {
        action: &'static str,
        path: String,
        #[source]
        cause: std::io::Error,
    },
}

/// Creates and deletes the disk images of volumes. The images are recorded in a register that VMs cannot reach, so that
/// a foreign file, or an earlier volume with the same name, is never mistaken for a volume.
#[async_trait]
pub trait Volumes: Send + Sync + 'static {
    /// Ensures that every image exists durably and belongs to the VM's account, or to root without one. The VM must not
    /// be running. Returns the volumes whose images it created. If it fails, it has created none.
    async fn prepare(
        &self,
        vm: VmId,
        account: Option<Account>,
        images: Vec<VolumeImage>,
    ) -> Result<Vec<VolumeName>, VolumeError>;

    /// Begins importing a disk as a local volume. The next [`Self::prepare`] with that local volume makes the committed
    /// disk its image, and renames a file in its place to `<volume>.replaced-<n>`. An imported image is not returned as
    /// created, because the caller deletes created images when the start fails.
    async fn import(&self, import: Import) -> Result<Box<dyn ImportWriter>, VolumeError>;

    /// Deletes the disk images of a VM's ephemeral volumes when its placement on this host ends.
    async fn end(&self, vm: VmId) -> Result<(), VolumeError>;

    /// Deletes the disk image that was created for a local volume in the given epoch, even if it was moved aside.
    /// Succeeds if that image does not exist.
    async fn delete(&self, vm: VmId, volume: VolumeName, instance: Epoch) -> Result<(), VolumeError>;

    /// Deletes the records of all disk images of a VM whose directory is gone.
    async fn forget(&self, vm: VmId) -> Result<(), VolumeError>;
}
