//! Commands about volumes.

use blixard_model::{Epoch, VmId, VolumeId, VolumeName};
use serde::{Deserialize, Serialize};

/// A change to a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum VolumeCommand {
    /// Orders the volume's host to delete the volume.
    Delete {
        volume: VolumeId,
        /// Which of the volumes that have had this name to delete, by the epoch of its creation. An abandoned volume
        /// must be identified this way. `None` means the VM's current volume.
        instance: Option<Epoch>,
    },
    /// Abandons a VM's volumes, so that the VM can be placed elsewhere with new ones. The images stay on their host
    /// until they are deleted.
    Forget {
        vm: VmId,
        /// The volume to act on, or `None` for all volumes of the VM.
        volume: Option<VolumeName>,
    },
}
