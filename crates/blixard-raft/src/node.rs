//! A Raft node: opening, proposals, reads and shutdown.
//!
//! Recovery loads the checkpoint and then applies the log after it. [`Place`](crate::Place) selects where openraft
//! runs.
//!
//! ```text
//! open ─► form (once per cluster) or be added by a leader ─► lead or follow ─► shutdown
//!                                                                  └─► stopped (disk or state machine failed)
//! ```

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use blixard_core::ports::BoxStream;
use blixard_core::ports::consensus::{
    Applied, Consensus, LinearizeError, ProposeError, RaftStatus, ReplicatedMachine,
};
use blixard_core::ports::members::{Membership as _, MembershipError, StorageUse};
use blixard_model::{LogPosition, NodeId};
use openraft::errors::{ClientWriteError, Fatal, LinearizableReadError, RaftError};
use openraft::metrics::WaitError;
use openraft::raft::WriteResult;
use openraft::{LinearizerOption, Raft, ReadPolicy};
use parking_lot::Mutex;

use crate::alive::Gone;
use crate::batch::Batcher;
use crate::checkpoint::CheckpointStore;
use crate::disk::DiskFile;
use crate::executor::RaftRuntime;
use crate::files::SharedFiles;
use crate::log::WriterHandle;
use crate::machine::Machine;
use crate::offload::Offload;
use crate::options::{MAX_COMMAND_BYTES, RaftOptions};
use crate::status::StatusSource;
use crate::types::{Cmd, LogId, Peer, TypeConfig, position};

mod members;
mod open;
mod recover;
mod serving;

pub use open::OpenError;
pub use recover::ForceSingleVoterError;

/// How long a linearizable read waits for a majority of the servers to confirm the leadership. openraft's default is
/// the leader lease of a few heartbeats. Busy servers exceed that, and then all hosts lose their streams and reconnect
/// at once.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for the reason why the Raft node stopped, after it dropped a proposal.
const STOP_REASON_TIMEOUT: Duration = Duration::from_secs(10);

/// A Raft node. Clones are cheap and share the node.
///
/// Call [`shutdown`](Self::shutdown) before the data directory is opened again, because dropping the node does not stop
/// it.
#[derive(Clone)]
pub struct RaftNode(Arc<Inner>);

type Proposals = Batcher<Cmd, Result<WriteResult<TypeConfig>, Fatal<TypeConfig>>>;

struct Inner {
    proposals: Proposals,
    raft: Raft<TypeConfig, Machine>,
    peer: Peer,
    admitted_at: u64,
    raft_statuses: StatusSource,
    checkpoints: Arc<CheckpointStore>,
    log_file: PathBuf,
    files: SharedFiles,
    offload: Offload,
    longest_timeout: Duration,
    /// The threads and open files that the node's shutdown waits for.
    teardown: Mutex<Option<Teardown>>,
}

struct Teardown {
    gone: Gone,
    writer: WriterHandle,
    executor: RaftRuntime,
}

impl Teardown {
    /// Waits until the Raft node's files are closed and all its threads have exited.
    async fn wait(self) {
        let Self { gone, writer, executor } = self;
        gone.wait().await;
        writer.ended().await;
        executor.end().await;
    }
}

/// The Raft node stopped, on request or after a failure.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the Raft node stopped: {reason}")]
pub struct NodeStopped {
    pub reason: String,
}

impl RaftNode {
    /// Opens the node in `options.data_dir`. Restores the empty `machine` from the last checkpoint, and applies the
    /// later entries that are known to be committed.
    ///
    /// If the node is the only voter, it starts an election immediately.
    pub async fn open(options: RaftOptions, machine: Arc<dyn ReplicatedMachine>) -> Result<Self, OpenError> {
        Box::pin(open::open(options, machine, open::disk_at)).await
    }

    /// Like `open`, with the log on `disk`, for example a fake that loses unsynced writes. Checkpoints still use
    /// `options.files`.
    pub async fn open_on(
        options: RaftOptions,
        machine: Arc<dyn ReplicatedMachine>,
        disk: Box<dyn DiskFile>,
    ) -> Result<Self, OpenError> {
        Box::pin(open::open(options, machine, move |_: &Path| Ok(disk))).await
    }

    /// Bootstraps a single-node cluster. Does nothing if the node already belongs to a cluster.
    pub async fn initialize_single(&self) -> Result<(), NodeStopped> {
        self.form().await.map_err(|error| match error {
            MembershipError::Stopped { reason } => NodeStopped { reason },
            other => NodeStopped { reason: other.to_string() },
        })
    }

    /// Waits until the node has applied everything that its Raft log held when it was opened. After that, even a stale
    /// read is not older than a read before the restart.
    pub async fn recovered(&self) -> Result<(), NodeStopped> {
        match self.0.raft.wait_for_recovery(None).await {
            Ok(_) => Ok(()),
            Err(error) => Err(NodeStopped { reason: self.0.raft_statuses.stop.or(&error) }),
        }
    }

    /// Whether the memberships in this node's log apply to it.
    pub fn is_admitted(&self) -> bool {
        let last = self.0.raft_statuses.tail.ends().last;
        last.map_or(0, |last| last.index) >= self.0.admitted_at
    }

    /// Stops the node and waits until its files are closed. Idempotent.
    pub async fn shutdown(&self) {
        if let Err(error) = self.0.raft.try_shutdown().await {
            tracing::error!(%error, "the Raft task did not stop cleanly");
        }
        let teardown = self.0.teardown.lock().take();
        if let Some(teardown) = teardown {
            teardown.wait().await;
        }
    }

    fn raft(&self) -> &Raft<TypeConfig, Machine> {
        &self.0.raft
    }

    fn number(&self) -> u64 {
        *self.0.raft.node_id()
    }

    /// Measures this node's disk usage. Blocks.
    fn storage_use(&self) -> std::io::Result<StorageUse> {
        let ends = self.0.raft_statuses.tail.ends();
        let entries = |id: Option<LogId>| id.map_or(0, |id| id.index + 1);
        Ok(StorageUse {
            log_bytes: match self.0.files.size(&self.0.log_file) {
                Ok(size) => size,
                // The log file may not exist, because a node that was opened with `open_on` keeps its log on a custom
                // disk.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => 0,
                Err(error) => return Err(error),
            },
            checkpoint_bytes: self.0.checkpoints.size()?,
            log_entries: entries(ends.last).saturating_sub(entries(ends.purged)),
            durable_commits: self.0.raft_statuses.tail.durable_commits(),
        })
    }

    fn stopped(&self, fatal: &Fatal<TypeConfig>) -> NodeStopped {
        NodeStopped { reason: self.0.raft_statuses.stop.or(fatal) }
    }

    /// Finds out why a proposal was dropped. A stopping node drops proposals shortly before it publishes the reason.
    async fn unanswered(&self) -> ProposeError {
        let wait = self.0.raft.wait(Some(STOP_REASON_TIMEOUT));
        let fatal = match wait.metrics(|now| now.running_state.is_err(), "its end").await {
            Err(WaitError::Timeout(..)) => return ProposeError::OutcomeUnknown,
            Ok(last) => last.running_state.err(),
            // A panic in openraft does not appear in its metrics, but every call to openraft returns the panic as an
            // error.
            Err(WaitError::ShuttingDown) => self.0.raft.with_raft_state(|_| ()).await.err(),
        };
        ProposeError::Stopped { reason: self.stopped(&fatal.unwrap_or(Fatal::Stopped)).reason }
    }

    async fn read_point(&self, how: impl Into<LinearizerOption>) -> Result<LogPosition, LinearizeError> {
        let raft = &self.0.raft;
        let stopped = |fatal| LinearizeError::Stopped { reason: self.stopped(&fatal).reason };
        let linearizer = match raft.get_read_linearizer(how).await {
            Ok(linearizer) => linearizer,
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => {
                return Err(LinearizeError::NotLeader { leader: to.leader_id.map(NodeId) });
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                return Err(LinearizeError::NoQuorum);
            }
            Err(RaftError::Fatal(fatal)) => return Err(stopped(fatal)),
        };
        let ready = linearizer.await_ready(raft).await.map_err(stopped)?;
        Ok(position(*ready.read_log_id().log_id()))
    }
}

#[async_trait]
impl Consensus for RaftNode {
    async fn propose(&self, command: Vec<u8>) -> Result<Applied, ProposeError> {
        let size = command.len();
        if size > MAX_COMMAND_BYTES {
            return Err(ProposeError::TooLarge { size, limit: MAX_COMMAND_BYTES });
        }
        let Some(Ok(outcome)) = self.0.proposals.propose(Cmd(command.into())).await else {
            // The proposed entry may be in the log, and be applied after a restart.
            return Err(self.unanswered().await);
        };
        match outcome {
            Ok(written) => Ok(Applied { position: position(written.log_id), outcome: written.response.0 }),
            Err(ClientWriteError::ForwardToLeader(to)) => {
                Err(ProposeError::NotLeader { leader: to.leader_id.map(NodeId) })
            }
            // The last two of these errors cannot result from the requests made here. `OutcomeUnknown` is always a safe
            // answer.
            Err(
                ClientWriteError::LogEntryDiscarded(_)
                | ClientWriteError::ChangeMembershipError(_)
                | ClientWriteError::PreconditionFailed(_),
            ) => Err(ProposeError::OutcomeUnknown),
        }
    }

    async fn linearize(&self) -> Result<LogPosition, LinearizeError> {
        self.read_point(LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(QUORUM_TIMEOUT)).await
    }

    async fn linearize_by_lease(&self) -> Result<LogPosition, LinearizeError> {
        // Skip the confirmation by a majority of the servers while openraft's leader lease is valid.
        self.read_point(LinearizerOption::new(None, true).with_wait_timeout(QUORUM_TIMEOUT)).await
    }

    fn raft_status(&self) -> RaftStatus {
        self.0.raft_statuses.now()
    }

    fn raft_statuses(&self) -> BoxStream<'static, RaftStatus> {
        self.0.raft_statuses.clone().stream()
    }
}

#[cfg(test)]
mod tests;
