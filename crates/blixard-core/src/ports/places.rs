//! The directories and files that hold a host's volumes.

use async_trait::async_trait;
use blixard_model::{VmId, VolumeId, VolumeName};

use super::copies::CopyError;
use super::meter::Space;
use super::volumes::VolumeError;
use crate::data::state::{Image, Images};

/// A share or an image at an absolute path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlaceUsage {
    pub volume: VolumeId,
    pub path: String,
    /// That of its file system.
    pub space: Option<Space>,
    /// A path that has some of the same files, and to which another VM may write.
    pub overlaps: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShareSize {
    pub mib: u64,
    /// Also directories and links, because each takes an inode.
    pub files: u64,
}

#[async_trait]
pub trait Places: Send + Sync + 'static {
    /// Records which files are the data of the volumes from earlier releases. It skips those that are not mounted.
    async fn adopt(&self);

    /// Takes whatever has replaced the data of these volumes as that data, unless it is empty. Returns the volumes that had
    /// been replaced.
    async fn accept(&self, vm: VmId, volumes: Images) -> Result<Vec<VolumeName>, VolumeError>;

    /// It does not return while a file server hangs.
    async fn usage(&self) -> Vec<PlaceUsage>;

    /// It visits each file of the share.
    async fn measure(&self, volume: VolumeId, share: Image) -> Result<ShareSize, VolumeError>;

    /// Why a volume with this `image`, which need not exist, could not be copied without the mirrors of QEMU while its guest
    /// runs.
    async fn live_copy_obstacle(&self, image: String) -> Option<CopyError>;

    /// Whether a volume that the cluster does not know yet would start with data: files in place, or an import.
    async fn is_occupied(&self, volume: VolumeId, image: String) -> bool;

    /// Why no VM could start with the share or the image at this absolute path.
    async fn start_obstacle(&self, image: String) -> Option<String>;
}
