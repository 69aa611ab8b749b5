//! The records that protect the data on volumes: long operations, snapshots, backups, and updates that can be reverted
//! with their data. The images themselves stay on the hosts and in the repositories.

mod backup;
mod identity;
mod moves;
mod operation;
mod repository;
pub(crate) mod sharing;
mod snapshot;
pub(crate) mod volume;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use blixard_model::settings::{Backup, DataSettings};
use blixard_model::{Epoch, GenerationNumber, NodeId, OperationId, SnapshotName, VmId, VolumeId};
use serde::{Deserialize, Serialize};

use crate::model::ClusterState;
use crate::time::UnixMillis;
pub use backup::{
    Attempt, BackupFailure, BackupStatus, LastBackup, LocalBackup, Medium, Protected, StoredBackup,
    Unprotected, Upkeep, UpkeepTask, Uploaded,
};
pub(crate) use identity::declares;
pub use identity::{DataId, FoundVolume, Hold, Identities, Lineage, NameSpan};
pub use moves::{Comparison, Move, MoveMethod};
pub use operation::{
    CopyProgress, CopySource, Image, Images, Operation, OperationEnd, OperationKind, OperationPhase,
    OperationResult, Rename,
};
pub use repository::{
    Backend, BackupPolicy, CLUSTER_TENANT, ClusterBackup, Repositories, Repository, RepositoryCheck,
};
pub use snapshot::{SNAPSHOTS_MAX, Snapshot, SnapshotKey, SnapshotReason, Trial, TrialStage};
pub(crate) use volume::volume_id;

/// Number of ended operations whose records are kept.
pub const OPERATIONS_KEPT: usize = 200;

/// Set only from state machine version 10.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Data {
    /// The operation in progress for each VM that has one. The VM itself need not exist.
    pub operations: BTreeMap<VmId, Operation>,
    /// The most recently ended operations, oldest first.
    pub ended: VecDeque<Operation>,
    pub last_operation: OperationId,
    /// Like volumes, snapshots outlive their VM.
    pub snapshots: BTreeMap<VmId, BTreeMap<SnapshotName, Snapshot>>,
    /// The VMs that set `backup` or `update.rollbackData`.
    pub protected: BTreeMap<VmId, Protected>,
    pub trials: BTreeMap<VmId, Trial>,
    pub policy: BackupPolicy,
    /// The status of the backups that [`BackupPolicy::cluster`] schedules.
    pub cluster_backup: BackupStatus,
    /// From each VM's latest deployment. This and the following are set only from state machine version 11.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<VmId, DataSettings>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub lineages: BTreeMap<VmId, Lineage>,
    /// See [`ClusterState::key_name`]. A rename exchanges two entries, so that no two VMs have the same key.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub key_names: BTreeMap<VmId, VmId>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub holds: BTreeMap<VmId, Hold>,
    /// The volumes that a deployment has left unused, each with a volume that it has started empty.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub displaced: BTreeMap<VolumeId, VolumeId>,
    /// The volumes that were found after a recovery, by their instances. One may be the copy of a move that had failed.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub found: BTreeSet<(VmId, Epoch)>,
    /// The host on which each VM has last written to its shares. It outlives the VM.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub share_hosts: BTreeMap<VmId, NodeId>,
    /// The shared directories that are the same on all hosts, for each host that has reported them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub portable: BTreeMap<NodeId, BTreeSet<String>>,
    /// By the repository's URL. That of a tenant's directory is followed by a space and its host's ID.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub upkeep: BTreeMap<String, Upkeep>,
}

impl Data {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The operations in progress, and then the ended ones, newest first.
    pub fn all_operations(&self) -> impl Iterator<Item = &Operation> {
        self.operations.values().chain(self.ended.iter().rev())
    }

    pub fn operation(&self, id: OperationId) -> Option<&Operation> {
        self.all_operations().find(|operation| operation.id == id)
    }

    pub fn snapshots_of(&self, vm: &VmId) -> impl Iterator<Item = (&SnapshotName, &Snapshot)> {
        self.snapshots.get(vm).into_iter().flatten()
    }

    /// A snapshot that is not being deleted.
    pub fn snapshot(&self, vm: &VmId, name: &SnapshotName) -> Option<&Snapshot> {
        self.snapshots.get(vm)?.get(name).filter(|snapshot| !snapshot.deleting)
    }

    /// The VM's `backup` setting in force.
    pub(crate) fn backup_setting(&self, vm: &VmId) -> Option<&Backup> {
        self.protected.get(vm)?.settings.backup.as_ref()
    }

    /// Whether the VM has `update.rollbackData`, by its flake or by default.
    pub(crate) fn has_trials(&self, vm: &VmId) -> bool {
        self.protected.get(vm).is_some_and(|protected| protected.settings.has_trials())
    }

    /// The VMs that have snapshots or an operation. Some may be listed twice.
    pub(crate) fn owners(&self) -> impl Iterator<Item = &VmId> {
        self.snapshots.keys().chain(self.operations.keys())
    }

    /// The host and the size in MiB of each snapshot of a VM, and of the copy that its operation is making.
    pub(crate) fn copies_of(&self, vm: &VmId) -> impl Iterator<Item = (NodeId, u64)> {
        let snapshots = self.snapshots_of(vm).map(|(_, snapshot)| (snapshot.node, snapshot.counted_mib()));
        snapshots.chain(self.operations.get(vm).and_then(Operation::reservation))
    }

    /// Like [`Self::copies_of`], for all VMs.
    pub(crate) fn copies(&self) -> impl Iterator<Item = (NodeId, u64)> {
        let snapshots = self.snapshots.values().flat_map(BTreeMap::values);
        let snapshots = snapshots.map(|snapshot| (snapshot.node, snapshot.counted_mib()));
        snapshots.chain(self.operations.values().filter_map(Operation::reservation))
    }

    /// The generation to which the VM can be rolled back together with its data. It is never pruned.
    pub(crate) fn generation_with_data(&self, vm: &VmId) -> Option<GenerationNumber> {
        let snapshot = self.snapshots_of(vm).map(|(_, snapshot)| snapshot);
        let mut updates = snapshot.filter(|snapshot| snapshot.reason == SnapshotReason::Update);
        let before_update = updates.find(|snapshot| !snapshot.deleting).and_then(|found| found.generation);
        self.trials.get(vm).map(|trial| trial.from).or(before_update)
    }
}

impl ClusterState {
    /// The age of the data in a VM's last backup to the repository that it names.
    pub fn backup_age_ms(&self, vm: &VmId, now: UnixMillis) -> Option<u64> {
        Some(now.since(self.data.protected.get(vm)?.backups.last?))
    }

    /// The operation that a VM must wait for before it is placed, because it reads or replaces the VM's images.
    pub fn held_by(&self, vm: &VmId) -> Option<&Operation> {
        let mut operations = self.data.operations.values();
        // An update may wait for a committed operation of another kind before its own can begin.
        let waits = self.data.trials.get(vm).is_some_and(Trial::holds_vm);
        operations.find(|operation| operation.holds_vm(vm) || waits && operation.vm == *vm)
    }
}
