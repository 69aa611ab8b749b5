//! Why a command that affects a volume is rejected.

use blixard_model::{Epoch, NodeId, VmId, VolumeId, VolumeName};
use serde::{Deserialize, Serialize};

/// Why the state machine rejects a command that affects a volume.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "volume")]
pub enum VolumeRejection {
    #[error("volume {id} does not exist")]
    Unknown { id: VolumeId },
    /// The volume was abandoned: its disk image remains on the host, but the VM no longer uses it.
    #[error("volume {id} was abandoned; its image remains on the host as instance {instance}")]
    #[serde(rename = "given-up")]
    Abandoned {
        id: VolumeId,
        #[serde(rename = "life")]
        instance: Epoch,
    },
    #[error("VM {vm} has no volumes to abandon")]
    None { vm: VmId },
    /// A VM is running with the volume, or is about to.
    #[error("volume {id} is in use: VM {} {}", .id.vm, if *.placed { "is placed on a host" } else { "is meant to be running" })]
    InUse { id: VolumeId, placed: bool },
    #[error("the image of volume {id} is {image:?} and cannot be changed")]
    OtherImage { id: VolumeId, image: String },
    #[error("volume {id} is local, and changing its kind would lose its data")]
    IsLocal { id: VolumeId },
    #[error("volume {id} is in Ceph, and changing its kind would lose its data")]
    IsRbd { id: VolumeId },
    /// Two volumes name the same image file.
    #[error("the image {image:?} belongs to volume {owner}")]
    ImageTaken { image: String, owner: VolumeId },
    #[error("volume {one} of VM {vm} is on node {node}, but volume {other} is on node {elsewhere}")]
    Apart { vm: VmId, one: VolumeName, node: NodeId, other: VolumeName, elsewhere: NodeId },
    #[error("volume {id} is on node {host}, so VM {} cannot be placed on node {node}", .id.vm)]
    Elsewhere { id: VolumeId, host: NodeId, node: NodeId },
    #[error("volume {id} is being deleted")]
    Going { id: VolumeId },
    #[error("node {node} does not have the shared volume {name}")]
    NotShared { node: NodeId, name: VolumeName },
    /// A lost host may still write to the shared volume, so it could have two writers.
    #[error("the lost node {host} may still write to the shared volume {name}")]
    MayBeWritten { host: NodeId, name: VolumeName },
    #[error(
        "the path {path} of VM {vm} overlaps one of VM {other}, and one of the two is a volume or holds state"
    )]
    Overlaps { vm: VmId, path: String, other: VmId },
    #[error("VM {vm} could start on {hosts}, but only one of them can have its data at {path}")]
    WhichHost { vm: VmId, path: String, hosts: String },
    #[error("volume {id} is kept at a path of its host, which only a deployed VM can name")]
    NeedsPath { id: VolumeId },
    #[error("volume {id} is a share in either the copy or the VM, and a disk image in the other")]
    OtherForm { id: VolumeId },
    #[error("volume {id} is a share, which cannot be exported or copied to another host")]
    IsShare { id: VolumeId },
}
