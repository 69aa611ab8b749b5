//! Snapshots, and the trial of a generation that can be reverted to one.

use std::collections::BTreeMap;
use std::fmt;

use blixard_model::{GenerationNumber, NodeId, OperationId, SnapshotName, VmId};
use serde::{Deserialize, Serialize};

use super::{Identities, Images};
use crate::model::Principal;
use crate::time::UnixMillis;

/// Maximum number of snapshots of one VM. The automatic ones of a trial may exceed it.
pub const SNAPSHOTS_MAX: usize = 64;

/// Copies of a VM's local volumes from one instant, on their host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Snapshot {
    pub node: NodeId,
    pub volumes: Images,
    /// The generation that wrote the data, if the VM existed.
    pub generation: Option<GenerationNumber>,
    pub taken: UnixMillis,
    pub operation: OperationId,
    pub by: Option<Principal>,
    pub reason: SnapshotReason,
    /// Whether the host must delete the images, and report that.
    pub deleting: bool,
    /// This and the next are set only from state machine version 11.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub identities: Identities,
    /// The name that the VM had, if it has been renamed since. The files stay where they are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<VmId>,
    /// Whether it is deleted at the end of its trial. Set only from state machine version 13.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_temporary: bool,
}

/// Why a snapshot was taken. A VM keeps only its newest snapshot of each of the last two kinds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SnapshotReason {
    Request,
    /// It has the images that a restore replaced.
    Restore,
    /// It has the images from before the trial of a new generation.
    Update,
    /// It has the images of a generation that failed its trial.
    Revert,
}

/// Names a snapshot's directory. The time keeps a reused name apart from files that a recovered cluster does not know.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SnapshotKey {
    pub name: SnapshotName,
    pub taken: UnixMillis,
    /// The VM whose directory has the snapshot, if that is another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<VmId>,
}

impl fmt::Display for SnapshotKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}.{}", self.name, self.taken.0)
    }
}

impl Snapshot {
    pub fn size_mib(&self) -> u64 {
        self.volumes.values().map(|image| image.size_mib).sum()
    }

    /// The space that counts against its host and its tenant. An update must not fail for a copy that it rarely makes.
    pub(crate) fn counted_mib(&self) -> u64 {
        if self.is_temporary { 0 } else { self.size_mib() }
    }

    pub fn key(&self, name: &SnapshotName) -> SnapshotKey {
        SnapshotKey { name: name.clone(), taken: self.taken, origin: self.origin.clone() }
    }
}

/// An update of a VM with `update.rollbackData`. It lasts until a new generation is healthy, or the data is reverted.
/// Meanwhile other VMs cannot connect to this one, so that a revert discards no client's write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Trial {
    /// The last generation that was healthy with the data. It is 0 for a VM that has just got the data by a rename.
    pub from: GenerationNumber,
    pub stage: TrialStage,
    /// The generation that may have written to the data. Set only from state machine version 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tried: Option<GenerationNumber>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TrialStage {
    /// The old generation stops, and the snapshot is taken.
    Capturing,
    /// The new generation may run.
    Testing(SnapshotName),
    /// The VM's target is the old generation again, which waits for the restore.
    Reverting(SnapshotName),
    /// The restore has failed while the VM had this target. A start or another target repeats it.
    Unreverted(SnapshotName, GenerationNumber),
}

impl Trial {
    pub(crate) const fn new(from: GenerationNumber, stage: TrialStage) -> Self {
        Self { from, stage, tried: None }
    }

    /// The snapshot, if the volumes may differ from it.
    pub(crate) fn needed_snapshot(&self) -> Option<&SnapshotName> {
        if self.tried.is_some() || self.holds_vm() { self.snapshot() } else { None }
    }

    pub(crate) const fn holds_vm(&self) -> bool {
        !matches!(self.stage, TrialStage::Testing(_))
    }

    pub(crate) const fn snapshot(&self) -> Option<&SnapshotName> {
        match &self.stage {
            TrialStage::Capturing => None,
            TrialStage::Testing(name) | TrialStage::Reverting(name) | TrialStage::Unreverted(name, _) => {
                Some(name)
            }
        }
    }
}
