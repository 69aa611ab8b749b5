//! Commands about volumes.

use blixard_types::{Epoch, VmId, VolumeId, VolumeName};

/// A change to a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VolumeCommand {
    /// Orders the volume's host to delete the volume.
    Delete {
        volume: VolumeId,
        /// The instance of the volume to delete, so that a newer one is left alone. An abandoned volume must be named
        /// this way. `None` means the VM's current instance.
        instance: Option<Epoch>,
    },
    /// Abandons volumes, so that the VM can be placed elsewhere with new ones. The images stay on their host until they
    /// are deleted.
    Forget {
        vm: VmId,
        /// The volume to act on, or `None` for all volumes of the VM.
        volume: Option<VolumeName>,
    },
}
