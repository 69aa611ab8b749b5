//! A rule broken on purpose: the leader does not confirm its leadership with a quorum.

use async_trait::async_trait;
use blixard_core::ports::BoxStream;
use blixard_core::ports::consensus::{Applied, Consensus, LinearizeError, ProposeError, RaftStatus};
use blixard_model::LogPosition;
use blixard_raft::RaftNode;

/// Linearizes from local state, even if another node has become leader.
pub(super) struct Unasked(pub(super) RaftNode);

#[async_trait]
impl Consensus for Unasked {
    async fn propose(&self, command: Vec<u8>) -> Result<Applied, ProposeError> {
        self.0.propose(command).await
    }

    async fn linearize(&self) -> Result<LogPosition, LinearizeError> {
        let raft_status = self.0.raft_status();
        let believed = if raft_status.leads() { raft_status.applied } else { None };
        believed.ok_or(LinearizeError::NotLeader { leader: raft_status.leader })
    }

    async fn linearize_by_lease(&self) -> Result<LogPosition, LinearizeError> {
        self.linearize().await
    }

    fn raft_status(&self) -> RaftStatus {
        self.0.raft_status()
    }

    fn raft_statuses(&self) -> BoxStream<'static, RaftStatus> {
        self.0.raft_statuses()
    }
}
