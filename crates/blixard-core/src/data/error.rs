//! Why a command for a volume, an operation, a snapshot or a backup is rejected.

use blixard_model::{
    Epoch, GenerationNumber, NodeId, NodeName, OperationId, RepositoryName, SecretId, SnapshotName,
    TenantName, VmId, VolumeId, VolumeName,
};
use serde::{Deserialize, Serialize};

use super::state::{Operation, SNAPSHOTS_MAX};
use crate::vm::state::pending::RefusalReason;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "data")]
pub enum DataRejection {
    #[error("snapshots and backups need state machine version 10")]
    Unsupported,
    #[error("VM {vm} already has an operation in progress: {kind} {operation}")]
    Busy { vm: VmId, operation: OperationId, kind: String },
    #[error("VM {vm} has no local or RBD volume with data")]
    NoVolumes { vm: VmId },
    #[error("VM {vm} is starting or stopping")]
    Changing { vm: VmId },
    #[error("VM {vm} is not backed up until its update is healthy, because its writes may still be reverted")]
    OnTrial { vm: VmId },
    #[error("VM {vm} still has the data of a failed update, because snapshot {name} was not restored")]
    Unreverted { vm: VmId, name: SnapshotName },
    #[error(
        "cannot copy the volumes of VM {vm} while it runs: that needs QEMU, or cloud-hypervisor or Firecracker from release 0.4.0, and it uses {hypervisor}"
    )]
    NotLive { vm: VmId, hypervisor: String },
    #[error("the volumes of VM {vm} are on several hosts")]
    #[serde(rename = "apart")]
    OnSeveralHosts { vm: VmId },
    #[error("cannot use {node} for the volumes of VM {vm}: {reason}")]
    Host { vm: VmId, node: NodeName, reason: Box<RefusalReason> },
    #[error("the version of Blixard on {node} has no snapshots or backups")]
    OldHost { node: NodeName },
    #[error("VM {vm} may still be running on the lost host {node}")]
    MayRun { vm: VmId, node: NodeName },
    #[error("{node} has {free_mib} MiB of disk space left, but the copy of VM {vm} needs {wanted_mib} MiB")]
    NoSpace { vm: VmId, node: NodeName, wanted_mib: u64, free_mib: u64 },
    #[error("VM {vm} has no snapshot {name}")]
    UnknownSnapshot { vm: VmId, name: SnapshotName },
    #[error("VM {vm} already has a snapshot {name}")]
    SnapshotExists { vm: VmId, name: SnapshotName },
    #[error("VM {vm} has {SNAPSHOTS_MAX} snapshots, which is the limit")]
    TooManySnapshots { vm: VmId },
    #[error("snapshot {name} of VM {vm} is in use by an operation or an update")]
    SnapshotInUse { vm: VmId, name: SnapshotName },
    #[error("VM {vm} has no snapshot from {}", .generation.map_or_else(|| "an earlier generation".to_owned(), |number| format!("generation {number}")))]
    NoSnapshotOf { vm: VmId, generation: Option<GenerationNumber> },
    #[error("{vm} is a group or a replica, and replicas cannot roll back their data")]
    Replica { vm: VmId },
    #[error("VM {vm} has none of the local volumes that would be restored: {volumes}")]
    OtherVolumes { vm: VmId, volumes: String },
    #[error("the backup's list of volumes is invalid")]
    InvalidBackup,
    #[error("tenant {tenant} has no backup repository {name}")]
    UnknownRepository { tenant: TenantName, name: RepositoryName },
    #[error("the secret {secret} of the backup repository is not set")]
    NoSecret { secret: SecretId },
    #[error("the secret {secret} opens a backup repository")]
    RepositorySecret { secret: SecretId },
    #[error("the secret {secret} opens the cluster's own backups, so VM {vm} cannot use it")]
    ClusterSecret { secret: SecretId, vm: VmId },
    #[error("VM {vm} cannot boot in isolation, because it has {resource}")]
    NotIsolable { vm: VmId, resource: String },
    #[error("the name {vm} is needed for the rehearsal, but is in use")]
    CloneExists { vm: VmId },
    #[error("VM {vm} is already on {node}")]
    AlreadyThere { vm: VmId, node: NodeName },
    #[error("cannot move VM {vm} to {node}: {reason}")]
    Target { vm: VmId, node: NodeName, reason: Box<RefusalReason> },
    #[error("VM {vm} cannot move live, because {reason}")]
    NoLiveMove { vm: VmId, reason: String },
    #[error("VM {vm} cannot move, because {reason}")]
    Unmovable { vm: VmId, reason: Unmovable },
    #[error("operation {operation} does not exist")]
    UnknownOperation { operation: OperationId },
    #[error("operation {operation} has already ended")]
    Ended { operation: OperationId },
    #[error("operation {operation} is committed, and can no longer be cancelled")]
    Committed { operation: OperationId },
    #[error("the report about an operation or a snapshot is outdated")]
    Outdated,
    #[error("a rename of VM {vm} or of its volumes is in progress")]
    Renaming { vm: VmId },
    #[error("cannot rename {from} to {to}: {reason}")]
    Rename { from: String, to: String, reason: RenameObstacle },
    #[error("the version of Blixard on {node} is too old for this")]
    #[serde(rename = "host-lacks-identities")]
    HostLacksFeature { node: NodeName },
    #[error("the copy lacks volume {volume}, which is on {host}, so it would start empty on {node}")]
    LacksVolume { volume: Box<VolumeId>, host: String, node: NodeName },
    #[error("VM {vm} has data in shared directories of {host}, which it would leave behind")]
    SharesElsewhere { vm: VmId, host: String },
    #[error("VM {vm} waits for its data or for another VM")]
    Blocked { vm: VmId },
    #[error("VM {vm} does not wait for that decision about its data")]
    NoChoice { vm: VmId },
    #[error("VM {vm} cannot be copied to itself")]
    SameVm { vm: VmId },
    #[error("VM {vm} declares none of the volumes that would be copied: {volumes}")]
    NoCommonVolume { vm: VmId, volumes: String },
}

impl DataRejection {
    pub(crate) fn busy(vm: &VmId, open: &Operation) -> Self {
        Self::Busy { vm: vm.clone(), operation: open.id, kind: open.noun().to_owned() }
    }
}

/// Why a VM or a volume cannot be renamed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RenameObstacle {
    #[error("the flake still declares the old name")]
    StillDeclared,
    #[error("another VM has the same `renamedFrom`")]
    Twice,
    #[error("both names have data")]
    BothHaveData,
    #[error("another flake owns the old VM")]
    OtherFlake,
    #[error("only a part of the flake is deployed, so it may still declare the old name")]
    PartOfFlake,
    #[error("the old VM has an update or an operation in progress, or waits for a decision about its data")]
    #[serde(rename = "unsettled")]
    OldVmBusy,
}

/// Why a VM cannot move to any host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Unmovable {
    #[error("it sets `placement.move = \"never\"`")]
    Never,
    #[error("it is a task that is running")]
    Task,
    #[error("an update of it is in progress")]
    Updating,
    #[error("it is a temporary instance")]
    Temporary,
    #[error("it does not run, and has no local volume")]
    Nowhere,
    #[error("one of its volumes has never been used, or is being deleted")]
    Volume,
    #[error("it has a share that holds state, or an image at an absolute path")]
    Place,
}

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
    #[serde(rename = "apart")]
    OnSeveralHosts { vm: VmId, one: VolumeName, node: NodeId, other: VolumeName, elsewhere: NodeId },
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
