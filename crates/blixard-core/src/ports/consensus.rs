//! The replicated log as opaque bytes: proposals, applying entries, and linearizable reads.

use std::sync::Arc;

use async_trait::async_trait;
use blixard_model::{LogPosition, NodeId};

use super::BoxStream;
use super::members::{Change, Member};

/// A function that encodes a cheaply captured copy of the replicated state. It runs outside the apply path.
pub type Checkpoint = Box<dyn FnOnce() -> Vec<u8> + Send>;

/// The state machine that the log is applied to. Its methods are called in order and never concurrently.
///
/// Implementations must be deterministic: the same entries in the same order give the same state.
pub trait ReplicatedMachine: Send + Sync + 'static {
    /// Applies the command committed at `position`. Returns the encoded outcome, which only the proposer receives.
    /// Fails if the command cannot be decoded, for example because it is from a newer version. The node then stops,
    /// because skipping a command would make replicas diverge.
    fn apply(&self, position: LogPosition, command: &[u8]) -> Result<Vec<u8>, ApplyHalt>;

    /// The version of the rules by which the next command is applied, or 0 before the first. A change causes a checkpoint,
    /// so that no later start replays entries of the earlier version.
    fn version(&self) -> u32 {
        0
    }

    /// Captures the replicated state as of the last applied log entry.
    fn checkpoint(&self) -> Checkpoint;

    /// Replaces the state with one that `checkpoint` encoded on any node. Fails, and keeps the old state, if this
    /// version cannot decode the bytes.
    fn restore(&self, checkpoint: &[u8]) -> Result<(), RestoreError>;
}

/// A committed Raft command that this program cannot apply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot apply the command at {position}: {reason}")]
pub struct ApplyHalt {
    pub position: LogPosition,
    pub reason: String,
}

/// A saved snapshot of the replicated state that this program cannot read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot read the checkpoint of the cluster state: {reason}")]
pub struct RestoreError {
    pub reason: String,
}

/// The result of a committed command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The command's encoded outcome, from [`ReplicatedMachine::apply`].
    pub outcome: Vec<u8>,
    /// The command's position in the log. Any node that has applied this position shows its effects.
    /// [`RaftStatus::applied`] may still be behind it when the proposal returns.
    pub position: LogPosition,
}

/// The interface through which the rest of Blixard proposes commands to the Raft log and reads its status.
#[async_trait]
pub trait Consensus: Send + Sync + 'static {
    /// Appends a command to the Raft log, and waits until it is on the disks of a quorum and applied on this node.
    async fn propose(&self, command: Vec<u8>) -> Result<Applied, ProposeError>;

    /// Confirms the leadership with a majority of the servers, in a round that starts after this call, and waits until
    /// this node has applied everything committed by then. A subsequent read of the local state is linearizable.
    async fn linearize(&self) -> Result<LogPosition, LinearizeError>;

    /// A cheaper way to prepare a linearizable read, which assumes similar clock rates on all nodes. A leader that a
    /// quorum acknowledged within its leader lease skips the round. Otherwise it behaves like
    /// [`linearize`](Self::linearize).
    async fn linearize_by_lease(&self) -> Result<LogPosition, LinearizeError>;

    fn raft_status(&self) -> RaftStatus;

    /// This node's current Raft status, followed by each change. The stream ends when the node stops.
    fn raft_statuses(&self) -> BoxStream<'static, RaftStatus>;
}

/// A shared handle to the replicated log.
pub type SharedConsensus = Arc<dyn Consensus>;

/// A node's status in the Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RaftStatus {
    pub node: NodeId,
    /// The newest Raft term that this node knows.
    pub term: u64,
    /// The leader of the node's current Raft term, if known.
    pub leader: Option<NodeId>,
    /// The last entry in this node's Raft log.
    pub last_log: Option<LogPosition>,
    /// The last Raft log entry that this node has applied.
    pub applied: Option<LogPosition>,
    /// The last Raft log entry that this node's newest snapshot covers.
    pub snapshot: Option<LogPosition>,
    /// The Raft voters. During a membership change, both the old and the new ones.
    pub voters: Vec<NodeId>,
    /// All members of the Raft group, including learners, ordered by node ID.
    pub members: Arc<[Member]>,
    /// Whether a change of the Raft voters is in progress.
    pub change: Change,
    /// Why the Raft node has stopped permanently, if it has.
    pub stopped: Option<String>,
}

impl RaftStatus {
    /// Whether this node is the Raft leader.
    pub fn leads(&self) -> bool {
        self.leader == Some(self.node) && self.stopped.is_none()
    }
}

/// Why a command proposed to the Raft log failed, or has an unknown outcome.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This node is not the Raft leader. Nothing was appended to the log.
    #[error("this node is not the leader{}", leader_suffix(.leader.as_ref()))]
    NotLeader {
        /// The current Raft leader, if this node knows it.
        leader: Option<NodeId>,
    },
    /// The proposed command exceeds the size limit. Nothing was appended to the Raft log.
    #[error("the change is too large for the Raft log: {size} bytes, the limit is {limit}")]
    TooLarge { size: usize, limit: usize },
    /// The proposed Raft log entry may still be committed. Retry with the same request ID.
    #[error("the outcome is unknown: the leader changed before the entry was committed")]
    OutcomeUnknown,
    /// No leader with a quorum was found in time. As with [`Self::OutcomeUnknown`], the entry may still be committed.
    #[error("no quorum: a majority of the servers did not respond in time; the change may still be applied")]
    NoQuorum,
    /// The leader has applied the entry, but this node has not done so in time. The outcome may be a rejection.
    #[error("this server is behind the leader; the leader has processed the request")]
    Behind,
    #[error("the leader rejected the command: {reason}")]
    Refused { reason: String },
    /// The local Raft node has stopped. As with [`Self::OutcomeUnknown`], the log entry may be applied after a restart.
    #[error("the consensus node has stopped: {reason}")]
    Stopped { reason: String },
}

/// Why a linearizable read cannot be served here now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LinearizeError {
    #[error("this node is not the leader{}", leader_suffix(.leader.as_ref()))]
    NotLeader {
        /// The current Raft leader, if this node knows it.
        leader: Option<NodeId>,
    },
    #[error("no quorum: a majority of the servers did not respond in time")]
    NoQuorum,
    /// A quorum has confirmed the leader, but this node has not applied its log in time.
    #[error("this server is behind the leader")]
    Behind,
    #[error("the consensus node has stopped: {reason}")]
    Stopped { reason: String },
}

pub(super) fn leader_suffix(leader: Option<&NodeId>) -> String {
    leader.map_or_else(|| "; no leader is known".to_owned(), |node| format!("; the leader is node {node}"))
}
