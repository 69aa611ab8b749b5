//! A rule broken on purpose: the leader does not confirm its leadership with a quorum.

use blixard_core::ports::BoxStream;
use blixard_core::ports::consensus::{Applied, Consensus, LinearizeError, ProposeError, RaftStatus};
use blixard_model::LogPosition;
use blixard_raft::RaftNode;
use futures_util::future::BoxFuture;

/// Linearizes from local state, even if another node has become leader.
pub(super) struct Unasked(pub(super) RaftNode);

impl Consensus for Unasked {
    fn propose(&self, command: Vec<u8>) -> BoxFuture<'_, Result<Applied, ProposeError>> {
        self.0.propose(command)
    }

    fn linearize(&self) -> BoxFuture<'_, Result<LogPosition, LinearizeError>> {
        let raft_status = self.0.raft_status();
        let believed = raft_status.applied.filter(|_| raft_status.leads());
        let answer = believed.ok_or(LinearizeError::NotLeader { leader: raft_status.leader });
        Box::pin(std::future::ready(answer))
    }

    fn linearize_by_lease(&self) -> BoxFuture<'_, Result<LogPosition, LinearizeError>> {
        self.linearize()
    }

    fn raft_status(&self) -> RaftStatus {
        self.0.raft_status()
    }

    fn raft_statuses(&self) -> BoxStream<'static, RaftStatus> {
        self.0.raft_statuses()
    }
}
