//! Membership of the Raft group, and each member's replication progress.
//!
//! The trait in this module executes changes, one at a time and each safe on its own. Out of scope: who should be a
//! member or a voter.

use std::collections::BTreeSet;

use async_trait::async_trait;
use blixard_model::NodeId;

/// A member of the Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub node: NodeId,
    pub name: String,
    /// The address of the member's Raft endpoint. Empty in a single-node cluster that does not listen.
    pub address: String,
    pub role: MemberRole,
}

/// Whether a member of the Raft group votes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemberRole {
    /// The member receives the Raft log but does not vote.
    Learner,
    /// The member votes, and counts towards the Raft quorum.
    Voter,
}

/// Whether the set of Raft voters is changing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Change {
    /// No change of the Raft voters is in progress.
    #[default]
    Settled,
    /// Joint consensus: both the old and the new set of Raft voters apply. If the leader fails in this state, the next
    /// one finishes the change by calling [`Membership::set_voters`] again.
    UnderWay,
}

/// A member's replication progress, as the leader knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberProgress {
    pub member: Member,
    /// The last entry of the member's Raft log that is known to match the leader's. `None` until the member has
    /// responded.
    pub matched: Option<u64>,
    /// How many entries of the leader's Raft log the member is missing.
    pub lag: u64,
    /// Time since the Raft member last responded to the leader. 0 for the leader, and `None` if it has not responded in
    /// this term.
    pub silent_ms: Option<u64>,
}

/// The disk usage of this node's Raft storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StorageUse {
    /// Size of the Raft log file. It never shrinks, but purged space is reused.
    pub log_bytes: u64,
    /// Size of all checkpoints (snapshots of the cluster state), including one that is being received.
    pub checkpoint_bytes: u64,
    /// Number of entries in the Raft log.
    pub log_entries: u64,
    /// Number of syncs of the Raft log to disk since the node was opened. One sync can cover many entries.
    pub durable_commits: u64,
}

/// Changes the membership of the Raft group. Only the leader can do this, one change at a time.
#[async_trait]
pub trait Membership: Send + Sync + 'static {
    /// Bootstraps a single-node cluster. Does nothing if the node is already in a cluster.
    async fn form(&self) -> Result<(), MembershipError>;

    /// Adds a learner to the Raft group and waits until the change is committed. An existing member keeps its role, and
    /// gets this name and address.
    async fn add_learner(&self, node: NodeId, name: String, address: String) -> Result<(), MembershipError>;

    /// Waits until a member is at most `lag` entries behind the leader's Raft log. There is no timeout.
    async fn caught_up(&self, node: NodeId, lag: u64) -> Result<(), MembershipError>;

    /// Makes exactly these members the voters, promoting and demoting as needed. Returns when only the new set applies.
    /// Also finishes a change that another leader started.
    async fn set_voters(&self, voters: BTreeSet<NodeId>) -> Result<(), MembershipError>;

    /// Removes a voter or learner from the Raft group. Succeeds if the node is not a member.
    async fn remove(&self, node: NodeId) -> Result<(), MembershipError>;

    /// Transfers leadership to an up-to-date voter, and waits until it leads. If it does not take over in time, this
    /// node continues to lead or starts an election.
    async fn transfer_leadership(&self, to: NodeId) -> Result<(), MembershipError>;

    /// The replication progress of each Raft member, or `None` unless this node leads.
    fn progress(&self) -> Option<Vec<MemberProgress>>;

    /// The disk usage of this node's Raft storage.
    async fn storage(&self) -> Result<StorageUse, std::io::Error>;
}

/// Why a change of the Raft membership failed, or has an unknown outcome.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// This node is not the leader. Nothing was changed.
    #[error("this node is not the leader{}", super::consensus::leader_suffix(.leader.as_ref()))]
    NotLeader {
        /// The current Raft leader, if this node knows it.
        leader: Option<NodeId>,
    },
    /// Another Raft membership change is in progress. Nothing was changed.
    #[error("another membership change is in progress")]
    InProgress,
    #[error("node {node} is not a member of the Raft group")]
    NotAMember { node: NodeId },
    #[error("node {node} is not a voter in the Raft group")]
    NotAVoter { node: NodeId },
    #[error("no voter would be left in the Raft group")]
    NoVoters,
    #[error("node {node} is the leader: transfer the leadership first")]
    Leads { node: NodeId },
    /// The leadership transfer timed out.
    #[error("node {node} did not take over the leadership: {reason}")]
    NotTakenOver { node: NodeId, reason: String },
    /// The Raft membership change may still be applied. Check the members, then retry.
    #[error("the outcome is unknown: the leader changed before the membership change was committed")]
    OutcomeUnknown,
    /// The local Raft node has stopped. As with [`Self::OutcomeUnknown`], the membership change may be made after a
    /// restart.
    #[error("the consensus node has stopped: {reason}")]
    Stopped { reason: String },
}
