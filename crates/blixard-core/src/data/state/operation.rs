//! The record of a long operation on a VM's volumes.
//!
//! ```text
//! snapshot   (stopping) ─▶ copying ─────────────▶ INSTALLING
//! export                   (copying) ─▶ sending
//! backup                   copying ─▶ uploading
//! restore                  copying ─▶ stopping ─▶ INSTALLING
//! copy        (preparing) ─▶ a restore, together with an export of the other VM
//! rename                                          INSTALLING
//! rehearsal                copying ─────────────▶ INSTALLING ─▶ booting ─▶ REMOVING
//! ```
//! [`Move`] has the phases of moves. The phases in capitals are committed: they are repeated until they succeed, and only a restore that
//! has failed there can be cancelled. The host
//! executes the phase that its grant names, so an operation survives a new leader and a new daemon.

use std::collections::BTreeMap;

use blixard_model::codec::HasBacking;
use blixard_model::{
    Backing, Epoch, FailureCause, FailureReason, GenerationNumber, NodeId, OperationId, RepositoryName,
    SnapshotName, VmId, VolumeName,
};
use serde::{Deserialize, Serialize};

use super::{Identities, Move, MoveMethod, StoredBackup, Uploaded};
use crate::model::Principal;
use crate::time::UnixMillis;

/// The images of several volumes of one VM.
pub type Images = BTreeMap<VolumeName, Image>;

/// A volume's image, or a copy of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Image {
    /// The path of the volume's image, relative to its VM's state directory.
    pub image: String,
    pub size_mib: u64,
    /// The instance of the volume that is read or replaced. It means nothing in a snapshot or a backup.
    pub instance: Epoch,
}

impl HasBacking for Image {
    fn backing(&self) -> Backing<'_> {
        Backing::decode(&self.image)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Operation {
    pub id: OperationId,
    pub vm: VmId,
    pub kind: OperationKind,
    pub source: CopySource,
    pub phase: OperationPhase,
    /// The host that does the work. The rehearsal of a VM without volumes has none.
    pub node: Option<NodeId>,
    pub volumes: Images,
    /// The VM's target generation at the beginning, if the VM existed.
    pub generation: Option<GenerationNumber>,
    /// Whether the operation belongs to the VM's [trial](super::Trial).
    pub is_trial: bool,
    pub by: Option<Principal>,
    pub started: UnixMillis,
    /// When the copy was complete.
    pub copied: Option<UnixMillis>,
    /// The progress of the current phase.
    pub progress: CopyProgress,
    /// Why a phase waits or is being repeated, or why the rehearsed VM has failed.
    pub error: Option<String>,
    /// A limit of the result that the user should know.
    pub warning: Option<String>,
    pub end: Option<OperationEnd>,
    /// Those of the copied data. This and the following are set only from state machine version 11.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub identities: Identities,
    /// The name in the source of each volume that has been renamed since.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub stored_as: BTreeMap<VolumeName, VolumeName>,
    /// The restore that reads this export.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reader: Option<OperationId>,
    /// Whether this restore returns to the snapshot that an unfinished one has kept. It keeps nothing itself, and uses up
    /// that snapshot. Set only from state machine version 12.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_undo: bool,
    /// Whether it takes or restores a [temporary](super::Snapshot::is_temporary) snapshot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_temporary: bool,
}

/// Where the images of a rename come from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rename {
    /// It is the operation's own VM if only volumes are renamed.
    pub from: VmId,
    /// The former name and instance of each volume.
    pub volumes: BTreeMap<VolumeName, (VolumeName, Epoch)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum OperationKind {
    Snapshot {
        name: SnapshotName,
    },
    Export,
    Backup {
        repository: RepositoryName,
        /// Whether the repository may be created although this host has used it before.
        initializes: bool,
        uploaded: Option<Uploaded>,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_pinned: bool,
    },
    Restore {
        /// The snapshot that keeps the replaced images. Set at the commit, if any are replaced.
        kept: Option<SnapshotName>,
        /// The generation that the VM returns to at the commit.
        generation: Option<GenerationNumber>,
    },
    /// Boots a temporary VM on the copy.
    Rehearsal {
        /// `None` if a backup is only restored, because its VM cannot be booted in isolation.
        clone: Option<VmId>,
    },
    Move(Box<Move>),
    Rename(Rename),
    /// A drain or a rebalance restarts the VM on the host that the scheduler chooses. Nothing is copied.
    Relocation {
        from: NodeId,
    },
}

/// Where an operation's data comes from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum CopySource {
    /// The volumes of a VM that keeps running in this placement.
    Running { epoch: Epoch },
    /// The volumes of a VM that is not placed until they are copied.
    Stopped,
    /// A snapshot of the operation's VM, which cannot be deleted meanwhile.
    Snapshot { name: SnapshotName },
    /// The operation's host downloads it from its repository.
    Backup(StoredBackup),
    /// Another VM's export.
    Export(OperationId),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OperationPhase {
    /// Waits for the end of the VM's placement.
    Stopping,
    /// Copies the source to a work directory on the host.
    Copying,
    Uploading,
    /// Streams the image to a client.
    Sending,
    /// Renames the copies to their final places.
    Installing,
    /// Waits for the health of the temporary VM, or of the VM that has moved.
    Booting,
    /// Waits for the deletion of the temporary VM.
    Removing,
    /// The target of a move creates empty images, or a restore waits for the export that it reads.
    Preparing,
    /// The target fetches the VM's closure.
    Fetching,
    /// The target starts a hypervisor that waits for the guest's memory.
    Starting,
    /// Compares the images on both hosts.
    Verifying,
    /// Copies the guest's memory.
    Migrating,
    /// The copy is complete, and the guest is paused. Waits for the end of its placement.
    Switching,
    /// Both hosts of a live move report the digest of their copy of the closure.
    Comparing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CopyProgress {
    pub done_bytes: u64,
    /// 0 while unknown.
    pub total_bytes: u64,
    pub bytes_per_second: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct OperationEnd {
    pub at: UnixMillis,
    pub result: OperationResult,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OperationResult {
    Succeeded,
    Failed(FailureReason),
    Cancelled(String),
}

impl OperationResult {
    pub fn reason(&self) -> Option<&str> {
        match self {
            Self::Succeeded => None,
            Self::Failed(reason) => Some(reason),
            Self::Cancelled(reason) => Some(reason),
        }
    }

    pub fn has_cause(&self, cause: FailureCause) -> bool {
        matches!(self, Self::Failed(failure) if failure.has_cause(cause))
    }

    /// The form for events, which viewers may read.
    pub(crate) fn without_console(&self) -> Self {
        match self {
            Self::Failed(reason) => Self::Failed(crate::vm::state::exit::without_console(reason).into()),
            other => other.clone(),
        }
    }
}

impl Operation {
    /// The kind as a noun, for messages.
    pub const fn noun(&self) -> &'static str {
        match (&self.kind, &self.source) {
            (OperationKind::Snapshot { .. }, _) => "snapshot",
            (OperationKind::Rename(_), _) => "rename",
            (OperationKind::Export, _) => "export",
            (OperationKind::Backup { .. }, _) => "backup",
            (OperationKind::Restore { .. }, _) => "restore",
            (OperationKind::Rehearsal { .. }, CopySource::Backup(_)) => "verification",
            (OperationKind::Rehearsal { .. }, _) => "rehearsal",
            (OperationKind::Move(_) | OperationKind::Relocation { .. }, _) => "move",
        }
    }

    pub const fn is_committed(&self) -> bool {
        match self.kind {
            OperationKind::Move(_) => matches!(self.phase, OperationPhase::Booting),
            OperationKind::Relocation { .. } => true,
            _ => matches!(self.phase, OperationPhase::Installing | OperationPhase::Removing),
        }
    }

    pub const fn is_restore(&self) -> bool {
        matches!(self.kind, OperationKind::Restore { .. })
    }

    pub const fn is_rename(&self) -> bool {
        matches!(self.kind, OperationKind::Rename(_))
    }

    pub fn size_mib(&self) -> u64 {
        self.volumes.values().map(|image| image.size_mib).sum()
    }

    /// The temporary VM of a rehearsal.
    pub const fn clone_vm(&self) -> Option<&VmId> {
        match &self.kind {
            OperationKind::Rehearsal { clone } => clone.as_ref(),
            _ => None,
        }
    }

    /// The repository that the current phase uses.
    pub const fn repository_in_use(&self) -> Option<&RepositoryName> {
        match (self.phase, &self.kind, &self.source) {
            (_, OperationKind::Backup { repository, .. }, _) => Some(repository),
            (OperationPhase::Copying, _, CopySource::Backup(backup)) => Some(&backup.repository),
            _ => None,
        }
    }

    /// Whether the operation still has to read the VM's own images.
    pub const fn reads_volumes(&self) -> bool {
        matches!(self.source, CopySource::Running { .. } | CopySource::Stopped)
            && matches!(self.phase, OperationPhase::Stopping | OperationPhase::Copying)
    }

    /// Whether `vm` must not be placed now.
    pub(super) fn holds_vm(&self, vm: &VmId) -> bool {
        match &self.kind {
            OperationKind::Move(moved) => {
                let has_stopped = matches!(
                    self.phase,
                    OperationPhase::Stopping | OperationPhase::Copying | OperationPhase::Verifying
                );
                return self.vm == *vm && moved.method == MoveMethod::Offline && has_stopped;
            }
            OperationKind::Relocation { .. } => return false,
            OperationKind::Rename(rename) => return self.vm == *vm || rename.from == *vm,
            _ => {}
        }
        if self.clone_vm() == Some(vm) {
            return self.phase != OperationPhase::Booting;
        }
        // A VM that is deployed during the restore of its volumes must not start with empty ones.
        let replaces = self.is_restore()
            && (!matches!(self.phase, OperationPhase::Preparing | OperationPhase::Copying)
                || self.generation.is_none());
        self.vm == *vm && (replaces || self.source == CopySource::Stopped && self.reads_volumes())
    }

    /// The host and the size in MiB of a copy that will be kept, but has no record of its own yet.
    pub(super) fn reservation(&self) -> Option<(NodeId, u64)> {
        let is_kept = matches!(self.kind, OperationKind::Snapshot { .. } | OperationKind::Restore { .. });
        if !is_kept || self.is_committed() || self.is_temporary {
            return None;
        }
        Some((self.node?, self.size_mib()))
    }
}
