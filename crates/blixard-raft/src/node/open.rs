//! Opens a node: loads the log and the newest checkpoint, and checks that they are consistent.

use std::error::Error;
use std::fs::TryLockError;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use blixard_core::ports::consensus::{ReplicatedMachine, RestoreError};
use futures_util::TryFutureExt as _;
use openraft::Raft;
use openraft::errors::RaftError;
use openraft::raft::WriteOption;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};

use super::{Inner, NodeStopped, Proposals, RaftNode, Teardown};
use crate::alive;
use crate::checkpoint::{CheckpointError, CheckpointStore};
use crate::compaction::{self, Compaction, Due};
use crate::database::DatabaseError;
use crate::disk::{DiskFile, RealFile, ReservingFile};
use crate::executor::RaftRuntime;
use crate::log::{FoundLog, LogFile, LogOpenError, LogStore};
use crate::machine::Machine;
use crate::network::PeerNetwork;
use crate::options::RaftOptions;
use crate::status::StatusSource;
use crate::stop::StopCause;
use crate::ticks;
use crate::types::{SnapshotMeta, TypeConfig};

type Started = Raft<TypeConfig, Machine>;
type StartError = RaftError<TypeConfig, openraft::ConfigError>;

pub(super) const LOG_FILE: &str = "log";
const CHECKPOINT_DIRECTORY: &str = "checkpoints";

/// Why a Raft node cannot be started from its data directory.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("the Raft settings are invalid")]
    Options(#[source] Box<dyn Error + Send + Sync>),
    #[error("cannot use the data directory {}", path.display())]
    DataDir { path: PathBuf, source: io::Error },
    /// Another process, or another node in this process, has the log open.
    #[error("the log {} is in use by another process", path.display())]
    InUse { path: PathBuf },
    #[error("cannot open the log {}", path.display())]
    File { path: PathBuf, source: io::Error },
    /// The log's database is corrupt, or cannot be read or recovered.
    #[error("cannot use the log {}", path.display())]
    Database { path: PathBuf, source: DatabaseError },
    /// The log was opened, but its contents are invalid.
    #[error("cannot use the Raft log")]
    Log(#[from] LogOpenError),
    #[error("cannot use the newest checkpoint")]
    Checkpoint(#[from] CheckpointError),
    #[error("the checkpoint is intact, but its state cannot be restored")]
    Restore(#[from] RestoreError),
    /// Compaction has removed the entries up to the index `purged`, but the newest checkpoint covers only those up to
    /// `checkpoint`.
    #[error("the Raft log begins after entry {purged}, but {}: entries are missing between them", reach(*checkpoint))]
    Gap { purged: u64, checkpoint: Option<u64> },
    /// The committed entries after the checkpoint could not be applied, or the start failed otherwise.
    #[error("cannot recover the state from the log: {reason}")]
    Recover { reason: String },
    #[error("cannot start the Raft thread")]
    Thread(#[source] io::Error),
    /// The task that opened the files panicked, or the runtime is shutting down.
    #[error("the task that opens the Raft log failed")]
    Task(#[source] tokio::task::JoinError),
}

impl OpenError {
    /// Whether the data on disk is corrupt, so that a restart cannot help.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Database { source, .. } => source.is_damage(),
            Self::Log(error) => error.is_damage(),
            Self::Checkpoint(error) => error.is_damage(),
            Self::Gap { .. } => true,
            _ => false,
        }
    }

    /// Whether a newer release wrote the data. It is intact, and that release can open it.
    pub const fn is_newer(&self) -> bool {
        match self {
            Self::Database { source, .. } => matches!(source, DatabaseError::Newer { .. }),
            Self::Log(error) => error.is_newer(),
            Self::Checkpoint(error) => error.is_newer(),
            _ => false,
        }
    }
}

fn reach(checkpoint: Option<u64>) -> String {
    checkpoint.map_or_else(
        || "there is no checkpoint".to_owned(),
        |index| format!("the checkpoint ends at {index}"),
    )
}

pub(super) fn disk_at(path: &Path) -> Result<Box<dyn DiskFile>, OpenError> {
    let path = path.to_owned();
    match RealFile::open(&path) {
        Ok(disk) => Ok(Box::new(ReservingFile::new(disk))),
        Err(TryLockError::WouldBlock) => Err(OpenError::InUse { path }),
        Err(TryLockError::Error(source)) => Err(OpenError::File { path, source }),
    }
}

/// Starts openraft, and the tasks that batch proposals and compact the log.
async fn start(
    opening: impl Future<Output = Result<Started, StartError>> + Send,
    due: mpsc::Receiver<Due>,
    unreadable: Arc<Notify>,
) -> Result<(Started, Proposals), StartError> {
    let raft = opening.await?;
    #[expect(clippy::disallowed_methods, reason = "it ends when the state machine is dropped")]
    tokio::task::spawn(compaction::follow(raft.clone(), due, unreadable));
    let core = raft.clone();
    let submit = move |commands| {
        let core = core.clone();
        async move { core.client_write_many(commands, WriteOption::default()).await }.try_flatten_stream()
    };
    Ok((raft, Proposals::start(submit)))
}

/// Opens a Raft node, using `disk` to open its log file.
pub(super) async fn open(
    options: RaftOptions,
    machine: Arc<dyn ReplicatedMachine>,
    disk: impl FnOnce(&Path) -> Result<Box<dyn DiskFile>, OpenError> + Send + 'static,
) -> Result<RaftNode, OpenError> {
    let config = options.config().map_err(|error| OpenError::Options(error.into()))?;
    let stop = StopCause::default();
    let (alive, gone) = alive::watch();
    let node = options.node.0;
    let executor = RaftRuntime::open(options.place).map_err(OpenError::Thread)?;
    let peer = options.peer.clone();
    let network = PeerNetwork::new(options.transport.clone(), node, options.answer_limit);
    let log_file = options.data_dir.join(LOG_FILE);
    let longest_timeout = options.elections.timeout_max;
    let admitted_at = options.admitted_at;
    let (files, offload) = (options.files.clone(), options.offload.clone());
    let machine_stop = stop.clone();
    let load = move || Parts::load(&options, machine, machine_stop, alive, disk);
    let Parts { found, machine, due } = offload.run(load).await.map_err(OpenError::Task)??;
    let checkpoints = Arc::clone(&machine.checkpoints);
    let (log, writer) = LogStore::start(found, stop.clone(), machine.alive.clone(), &offload)?;
    let tail = log.tail();
    let start =
        start(Raft::new(node, Arc::new(config), network, log, machine), due, checkpoints.unreadable());
    let (raft, proposals) = match executor.run(start).await.map_err(OpenError::Task)? {
        Ok(started) => started,
        Err(error) => {
            // Close the log and checkpoint files before returning the error.
            Teardown { gone, writer, executor }.wait().await;
            return Err(OpenError::Recover { reason: stop.or(&error) });
        }
    };
    let (raft_statuses, notify) = StatusSource::new(raft.metrics(), tail, stop);
    executor.spawn(notify);
    executor.spawn(ticks::run(raft.clone()));
    if admitted_at > 0 {
        executor.spawn(campaign_once_admitted(raft.clone(), admitted_at));
    }
    let teardown = Mutex::new(Some(Teardown { gone, writer, executor }));
    let inner = Inner {
        proposals,
        raft,
        peer,
        admitted_at,
        raft_statuses,
        checkpoints,
        log_file,
        files,
        offload,
        longest_timeout,
        teardown,
    };
    let opened = RaftNode(Arc::new(inner));
    if let Err(error) = opened.campaign_if_only_voter().await {
        opened.shutdown().await;
        return Err(error);
    }
    Ok(opened)
}

/// Turns elections on once the log has the entry that admitted this node.
///
/// A node that rejoins after a recovery keeps its ID, and receives the log from the beginning. The memberships at that
/// beginning list it as a voter, perhaps as the only one, although the cluster has long continued without it.
async fn campaign_once_admitted(raft: Started, admitted_at: u64) {
    let wait = raft.wait(None);
    if wait.metrics(|metrics| metrics.last_log_index >= Some(admitted_at), "its admission").await.is_ok() {
        raft.runtime_config().elect(true);
    }
}

impl RaftNode {
    /// Starts an election if this node is the only voter, because no other leader can exist.
    async fn campaign_if_only_voter(&self) -> Result<(), OpenError> {
        let failed = |stopped: NodeStopped| OpenError::Recover { reason: stopped.reason };
        if self.is_only_voter().await.map_err(failed)? {
            let elected = self.0.raft.trigger().elect(false).await;
            elected.map_err(|fatal| failed(self.stopped(&fatal)))?;
        }
        Ok(())
    }

    /// Whether this node is the only voter according to its log.
    pub async fn is_only_voter(&self) -> Result<bool, NodeStopped> {
        let raft = &self.0.raft;
        let node = self.number();
        let alone =
            raft.with_raft_state(move |state| state.membership_state.effective().voter_ids().eq([node]));
        Ok(alone.await.map_err(|fatal| self.stopped(&fatal))? && self.is_admitted())
    }
}

/// The Raft log and the checkpoint metadata, as read at startup. The checkpoint's state has been restored into the
/// state machine.
pub(super) struct OnDisk {
    pub(super) found: FoundLog,
    pub(super) meta: SnapshotMeta,
    pub(super) checkpoints: CheckpointStore,
}

impl OnDisk {
    pub(super) fn read(
        options: &RaftOptions,
        machine: &dyn ReplicatedMachine,
        disk: impl FnOnce(&Path) -> Result<Box<dyn DiskFile>, OpenError>,
    ) -> Result<Self, OpenError> {
        let directory = &options.data_dir;
        let failed = |source| OpenError::DataDir { path: directory.clone(), source };
        let files = &options.files;
        files.make_directory(directory).map_err(failed)?;
        // Open the log first, because its lock also protects the checkpoints.
        let path = directory.join(LOG_FILE);
        let file = disk(&path)?;
        let checkpoints = directory.join(CHECKPOINT_DIRECTORY);
        let (checkpoints, newest) =
            CheckpointStore::open(files.clone(), options.offload.clone(), &checkpoints).map_err(|error| {
                match crate::log::newer_version(file.as_ref()) {
                    // If a newer release wrote the Raft log, report that. Its checkpoints may have any format, so their
                    // error would be misleading.
                    Some(source) => OpenError::Database { path: path.clone(), source },
                    None => error.into(),
                }
            })?;
        // Open the log's database only after the checkpoint directory was cleaned, because the leftovers of a
        // checkpoint may have filled the disk.
        let log = LogFile::open(file, options.wal_sectors);
        let engine = Arc::new(log.map_err(|source| OpenError::Database { path, source })?);
        // Make the directory entries of the new file and directory durable.
        files.sync_directory(directory).map_err(failed)?;
        let meta = match newest {
            None => SnapshotMeta::default(),
            Some((meta, state)) => {
                machine.restore(&state)?;
                meta
            }
        };
        let found = FoundLog::read(options.node.0, engine)?;
        check_no_gap(&found, &meta)?;
        Ok(Self { found, meta, checkpoints })
    }
}

/// What is loaded from disk before openraft starts.
struct Parts {
    found: FoundLog,
    machine: Machine,
    due: mpsc::Receiver<Due>,
}

impl Parts {
    fn load(
        options: &RaftOptions,
        machine: Arc<dyn ReplicatedMachine>,
        stop: StopCause,
        alive: alive::Alive,
        disk: impl FnOnce(&Path) -> Result<Box<dyn DiskFile>, OpenError>,
    ) -> Result<Self, OpenError> {
        let OnDisk { found, meta, checkpoints } = OnDisk::read(options, machine.as_ref(), disk)?;
        let (compaction, due) = Compaction::new(options, Arc::clone(&found.engine));
        // A crash may have undone the last log purge, so request it again.
        compaction.purge().after(meta.last_log_id);
        let machine = Machine {
            replicated: machine,
            checkpoints: Arc::new(checkpoints),
            applied: meta.last_log_id,
            membership: meta.last_membership,
            stop,
            offload: options.offload.clone(),
            compaction,
            alive,
        };
        Ok(Self { found, machine, due })
    }
}

/// Checks that the checkpoint covers all purged entries. Otherwise openraft would silently start from an incomplete
/// state.
fn check_no_gap(log: &FoundLog, meta: &SnapshotMeta) -> Result<(), OpenError> {
    let checkpoint = meta.last_log_id.map(|id| id.index);
    match log.ends.purged.map(|id| id.index) {
        Some(purged) if checkpoint.is_none_or(|index| index < purged) => {
            Err(OpenError::Gap { purged, checkpoint })
        }
        _ => Ok(()),
    }
}
