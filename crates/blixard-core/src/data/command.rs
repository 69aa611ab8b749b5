//! The commands for volumes, and those for long operations, snapshots and backups, which need state machine version 10.

use std::collections::BTreeSet;

use blixard_model::{
    DaemonId, Epoch, FailureReason, GenerationNumber, NodeId, OperationId, RepositoryName, SnapshotName,
    VmId, VolumeId, VolumeName,
};
use serde::{Deserialize, Serialize};

use super::state::{
    Attempt, CopyProgress, FoundVolume, Images, OperationPhase, SnapshotKey, StoredBackup, UpkeepTask,
    Uploaded,
};
use crate::time::UnixMillis;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum DataCommand {
    /// The outcome is `Begun`.
    Begin { vm: VmId, request: OperationRequest },
    /// Ends an operation that is not committed. With a reason, it counts as failed.
    Cancel { operation: OperationId, failure: Option<String> },
    /// Orders its host to delete the images. The record stays until the host has reported that.
    DeleteSnapshot { vm: VmId, name: SnapshotName },
    /// It is rejected unless `daemon` has the host's current session.
    Report { node: NodeId, daemon: DaemonId, report: DataReport },
    /// Records that a VM's scheduled backup could not begin.
    MissBackup { vm: VmId, reason: String },
    /// The same for its scheduled verification.
    MissVerification { vm: VmId, reason: String },
    /// Records the time of the cluster's scheduled backup, or why it has failed.
    EndClusterBackup(Result<UnixMillis, String>),
    /// Records why its expired backups could not be removed.
    EndClusterRetention(Option<String>),
    /// Records the result of a task for a repository, with the time at which it began.
    EndUpkeep { key: String, task: UpkeepTask, attempt: Attempt },
    /// Lets a VM start that waits for a decision about its data.
    Choose { vm: VmId, choice: DataChoice },
    /// Lets a VM that does not run leave the host of its shares, for this host or for any.
    ReleaseShares { vm: VmId, to: Option<NodeId> },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DataChoice {
    Empty,
    /// The volumes as they are.
    Current,
    /// The images that this host has reported after a recovery.
    Node(NodeId),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum OperationRequest {
    Snapshot {
        name: Option<SnapshotName>,
    },
    Export {
        volume: VolumeName,
        snapshot: Option<SnapshotName>,
    },
    Backup {
        repository: RepositoryName,
        initializes: bool,
    },
    RestoreSnapshot {
        name: SnapshotName,
        /// Also return the VM to this generation.
        generation: Option<GenerationNumber>,
    },
    RestoreBackup(Download),
    Verify(Download),
    Move(MoveRequest),
    /// Retention never removes this backup.
    PinnedBackup {
        repository: RepositoryName,
        initializes: bool,
    },
    /// The files in the VM's shares stay behind.
    MoveWithoutShares(MoveRequest),
    Copy(CopyRequest),
}

/// Restores the volumes of another VM, which may belong to another tenant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CopyRequest {
    pub from: VmId,
    /// By default, all that the receiving VM declares.
    pub volume: Option<VolumeName>,
    pub snapshot: Option<SnapshotName>,
    /// The host that receives them.
    pub node: NodeId,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct MoveRequest {
    pub to: NodeId,
    /// Whether the move must be live, or must not be. By default, the VM's `placement.move` decides.
    pub live: Option<bool>,
    pub is_drain: bool,
}

/// A backup, its volumes according to the repository, and the host that downloads it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Download {
    pub backup: StoredBackup,
    pub volumes: Images,
    pub node: NodeId,
}

/// A host's report about an operation or a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum DataReport {
    /// It is rejected unless the operation is still in this phase.
    Phase { operation: OperationId, phase: OperationPhase, status: PhaseStatus },
    /// The host has deleted this instance of a volume from Ceph.
    RbdGone { volume: VolumeId, instance: blixard_model::Epoch },
    /// The host has deleted the images of a snapshot, as it was ordered to.
    SnapshotGone { vm: VmId, snapshot: SnapshotKey },
    /// Some of the local volumes that the host had when its daemon started.
    Inventory(Vec<FoundVolume>),
    /// The shared directories that are the same on all hosts.
    Portable(BTreeSet<String>),
    /// A disk has been imported, and replaces the volume's data at the VM's next start.
    Imported(VolumeId),
    /// The space that the files of a share take, and their number. Sent only from state machine version 13.
    Measured { volume: VolumeId, size_mib: u64, files: u64 },
    /// The guest has nearly filled its growing volume, which has this size. Sent only from state machine version 13.
    Filling { vm: VmId, size_mib: u64 },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum PhaseStatus {
    Running(CopyProgress),
    /// Why the phase makes no progress.
    Waiting(String),
    Done(PhaseResult),
    Failed(FailureReason),
}

impl DataReport {
    pub fn failure_mut(&mut self) -> Option<&mut FailureReason> {
        match self {
            Self::Phase { status: PhaseStatus::Failed(failure), .. } => Some(failure),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PhaseResult {
    /// The volumes that had no image for a restore to keep.
    pub missing: Vec<VolumeName>,
    pub uploaded: Option<Uploaded>,
    pub warning: Option<String>,
    /// How long the guest of a live move was paused, as its hypervisor counts it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub downtime_ms: Option<u64>,
    /// The result of the phase `Comparing`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub closure_digest: Option<blixard_model::Sha256Hash>,
}

/// A change to a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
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
