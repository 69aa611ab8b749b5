//! The copies of volumes: work directories and snapshots on a host, and backups in repositories.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use blixard_model::{FailureReason, VmId, VolumeId, VolumeName};
use serde::{Deserialize, Serialize};

use super::hypervisor::HypervisorError;
use super::volumes::VolumeError;
use crate::data::backups::ListedBackup;
use crate::data::state::{FoundVolume, Images, Repository, SnapshotKey};
use crate::fencing::assignment::data::{OperationOrder, Upload, WorkKey};
use crate::model::command::PhaseResult;

/// Receives the bytes that are done, and their total. It must not block.
pub type ProgressSink = Arc<dyn Fn(u64, u64) + Send + Sync>;

/// Receives the reason why a phase makes no progress. It must not block.
pub type WaitSink = Arc<dyn Fn(String) + Send + Sync>;

/// A repository, and the values of its secrets.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepositoryAccess {
    pub repository: Repository,
    pub password: Vec<u8>,
    /// Empty for a directory.
    pub login: Vec<u8>,
    /// For a new backup: the generated secrets that its data may need, as a JSON object. Empty if there are none.
    pub vm_secrets: Vec<u8>,
}

impl fmt::Debug for RepositoryAccess {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("RepositoryAccess").field("repository", &self.repository).finish_non_exhaustive()
    }
}

/// One phase of an operation.
#[derive(Clone)]
pub struct Job {
    pub vm: VmId,
    pub order: OperationOrder,
    /// Set for a download and a backup.
    pub repository: Option<RepositoryAccess>,
    pub progress: ProgressSink,
    pub waits: WaitSink,
}

impl Job {
    /// A job that reports nothing.
    pub fn new(vm: &VmId, order: &OperationOrder) -> Self {
        Self {
            vm: vm.clone(),
            order: order.clone(),
            repository: None,
            progress: Arc::new(|_, _| ()),
            waits: Arc::new(drop),
        }
    }
}

/// A request for a repository that is no part of an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BackupQuery {
    /// Lists the backups that were made under these names, or under any if there are none, oldest first. Empty if the repository does not exist yet.
    List(BTreeSet<VmId>),
    /// Lets retention remove the backup with this ID, which gives it another ID.
    Unpin(String),
    /// The opposite, which also changes the ID.
    Pin(String),
    Delete(String),
    /// Applies the `keep` of these VMs, and frees the space once a day.
    Expire(BTreeMap<VmId, Upload>),
    /// Checks the repository's structure, and one part of its data.
    Check {
        part: u32,
        parts: u32,
    },
}

/// A range of an image that is not a hole.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Extent {
    pub offset: u64,
    pub data: Vec<u8>,
}

/// Reads an image from start to end.
#[async_trait]
pub trait ImageReader: Send {
    /// The size in bytes, holes included.
    fn size(&self) -> u64;

    /// Makes the next extent begin at this offset, or after it.
    fn seek(&mut self, offset: u64);

    /// `None` at the end.
    async fn next(&mut self) -> Result<Option<Extent>, CopyError>;
}

/// Why a copy, a backup or a restore has failed. Each message ends with its remedy, because it is shown as a reason.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    #[error(
        "the disk of {path} is too full: the copy{} must leave {reserve_mib} MiB free; free some space or delete a snapshot",
        .needed_mib.map_or_default(|size| format!(" of {size} MiB"))
    )]
    NoSpace { path: String, reserve_mib: u64, needed_mib: Option<u64> },
    #[error(
        "the disk of {path} has {free} free inodes, but the copy needs {needed}; delete some files there"
    )]
    NoInodes { path: String, needed: u64, free: u64 },
    #[error("cannot {action} {file}: {reason}; {remedy}")]
    File { action: &'static str, file: String, reason: String, remedy: &'static str },
    #[error(
        "volume {volume} is larger than {limit_gib} GiB, the limit for backups; spread its data over several volumes"
    )]
    TooLarge { volume: VolumeName, limit_gib: u64 },
    #[error("restic has not stored every file, so the backup was discarded; the next one begins a new base")]
    Incomplete,
    #[error("the image of volume {volume} is missing from {path}")]
    Missing { volume: VolumeName, path: String },
    #[error(
        "the VM's hypervisor has no control socket, so its volumes cannot be copied while it runs; stop the VM first"
    )]
    NoSocket,
    #[error(
        "the share {path} can be copied only while its VM is stopped; stop the VM, or put the share on ZFS or in a subvolume of btrfs"
    )]
    NotFreezable { path: String },
    #[error(
        "the image {path} can be copied while its guest runs only on XFS with reflinks, btrfs or ZFS; stop the VM, put the image there, or use QEMU"
    )]
    NotClonable { path: String },
    #[error(
        "the imported disk {path} has not replaced its volume yet; start the VM once, or remove that file"
    )]
    PendingImport { path: String },
    #[error("cannot copy the volumes of the running guest: {reason}; try again")]
    Mirror { reason: String },
    #[error("{reason}")]
    Move { reason: FailureReason },
    #[error("cannot use the RBD image {image}: {reason}")]
    Ceph { image: String, reason: String },
    #[error("{program} is not installed on this node; install {package}, and restart blixardd")]
    NotInstalled { program: &'static str, package: &'static str },
    #[error("{program} failed: {reason}")]
    Program { program: &'static str, reason: String },
    #[error(
        "the password in the secret {secret} does not open the repository {url}; set the right one with `blixard secret set`"
    )]
    WrongPassword { url: String, secret: String },
    #[error("cannot log in with the secret {secret}: {problem}")]
    InvalidLogin { secret: String, problem: crate::secret::formats::FormatError },
    #[error(
        "{url} has no repository; check that its storage is mounted, or create a new one with `blixard backup create VM --init`"
    )]
    NoRepository { url: String },
    #[error("the parent directory of the repository {url} does not exist; mount its storage")]
    NoParent { url: String },
    #[error("the repository {url} is full; free some space there, or keep fewer backups")]
    RepositoryFull { url: String },
    #[error(
        "another program has locked the repository {url}; try again when it has finished, or in 30 minutes if it has died"
    )]
    Locked { url: String },
    #[error("the backup has format version {version}, which is newer than this host's; upgrade blixardd")]
    NewerBackup { version: u32 },
    #[error("cannot use the repository {url}: {reason}")]
    Repository { url: String, reason: String },
    #[error("the backup is damaged: {reason}; choose another with `blixard backup list`")]
    Damaged { reason: String },
    #[error("the repository {url} is damaged: {reason}; run `restic check` there, and follow its advice")]
    CheckFailed { url: String, reason: String },
    #[error("volume {volume}: {reason}")]
    Files { volume: VolumeName, reason: String },
    #[error(transparent)]
    Volume(#[from] VolumeError),
}

impl From<HypervisorError> for CopyError {
    fn from(error: HypervisorError) -> Self {
        match error {
            HypervisorError::NoSocket => Self::NoSocket,
            HypervisorError::NoDisk { .. } => Self::Mirror { reason: error.to_string() },
            HypervisorError::Failed { reason } => Self::Mirror { reason },
        }
    }
}

impl From<CopyError> for FailureReason {
    fn from(error: CopyError) -> Self {
        match error {
            CopyError::Move { reason } => reason,
            other => Self::other(blixard_model::chain(&other)),
        }
    }
}

/// Makes and removes the copies of this host's volumes. The calls for one VM's work directory must not overlap.
#[async_trait]
pub trait Copies: Send + Sync + 'static {
    /// Executes any step that involves no client and no other host. Dropping the future cancels it, and it can be repeated after any interruption.
    async fn run(&self, job: Job) -> Result<PhaseResult, CopyError>;

    /// Opens the image of the step `Send`.
    async fn open(&self, job: Job) -> Result<Box<dyn ImageReader>, CopyError>;

    /// Removes a VM's work directories except `kept`, with their mirrors, and resumes a guest that
    /// another move than `kept` has paused. Also removes the hashes of its last backup,
    /// unless `keeps_backup`.
    async fn tidy(&self, vm: VmId, kept: Option<WorkKey>, keeps_backup: bool) -> Result<(), CopyError>;

    /// Succeeds if the snapshot does not exist.
    async fn delete_snapshot(&self, vm: VmId, snapshot: SnapshotKey) -> Result<(), CopyError>;

    /// Enlarges the disk of a running guest, unless it has this size already.
    async fn grow(&self, volume: VolumeId, image: String, size_mib: u64) -> Result<(), CopyError>;

    /// The VMs that have any files here.
    async fn vms(&self) -> BTreeSet<VmId>;

    /// The local volumes on this host.
    async fn inventory(&self) -> Vec<FoundVolume>;

    /// Only a list has a result.
    async fn query_backups(
        &self,
        repository: RepositoryAccess,
        query: BackupQuery,
    ) -> Result<Vec<ListedBackup>, CopyError>;

    /// What a backup has stored of [`RepositoryAccess::vm_secrets`].
    async fn read_secrets(&self, repository: RepositoryAccess, id: String) -> Result<Vec<u8>, CopyError>;

    /// The volumes in a backup.
    async fn read_backup(&self, repository: RepositoryAccess, id: String) -> Result<Images, CopyError>;
}
