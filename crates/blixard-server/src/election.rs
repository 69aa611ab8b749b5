//! Waits for the outcome of an election.
//!
//! A leader that loses power does not close its connections. The local log shows its successor long before a request to
//! it times out.

use blixard_core::ports::consensus::Consensus;
use blixard_model::NodeId;
use futures_util::StreamExt as _;

/// Waits until the local Raft node knows a leader other than `lost`. Never returns once the log has stopped.
pub async fn leader_other_than(log: &dyn Consensus, lost: Option<NodeId>) -> NodeId {
    let mut raft_statuses = log.raft_statuses();
    while let Some(raft_status) = raft_statuses.next().await {
        if let Some(leader) = raft_status.leader.filter(|&leader| lost != Some(leader)) {
            return leader;
        }
    }
    std::future::pending().await
}

/// Waits until the current Raft leader is replaced. If an election is in progress, waits until its winner is replaced.
pub fn succession(log: &dyn Consensus) -> impl Future<Output = ()> + Send + '_ {
    let now = log.raft_status().leader;
    async move {
        let leader = match now {
            Some(leader) => leader,
            None => leader_other_than(log, None).await,
        };
        leader_other_than(log, Some(leader)).await;
    }
}
