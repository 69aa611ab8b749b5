//! The directories and files that hold a host's volumes.

use blixard_model::{VmId, VolumeId, VolumeName};

use super::BoxFuture;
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

pub trait Places: Send + Sync + 'static {
    /// Records which files are the data of the volumes from earlier releases. It skips those that are not mounted.
    fn adopt(&self) -> BoxFuture<'_, ()>;

    /// Takes whatever has replaced the data of these volumes as that data, unless it is empty. Returns the volumes that had
    /// been replaced.
    fn accept(&self, vm: VmId, volumes: Images) -> BoxFuture<'_, Result<Vec<VolumeName>, VolumeError>>;

    /// It does not return while a file server hangs.
    fn usage(&self) -> BoxFuture<'_, Vec<PlaceUsage>>;

    /// The space that the files of a share take, in MiB. It visits each file.
    fn measure(&self, volume: VolumeId, share: Image) -> BoxFuture<'_, Result<u64, VolumeError>>;

    /// Why a volume with this `image`, which need not exist, could not be copied without the mirrors of QEMU while its guest
    /// runs.
    fn live_copy_obstacle(&self, image: String) -> BoxFuture<'_, Option<CopyError>>;

    /// Whether a volume that the cluster does not know yet would start with data: files in place, or an import.
    fn is_occupied(&self, volume: VolumeId, image: String) -> BoxFuture<'_, bool>;

    /// Why no VM could start with the share or the image at this absolute path.
    fn start_obstacle(&self, image: String) -> BoxFuture<'_, Option<String>>;
}
