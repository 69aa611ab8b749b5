//! Waiting for the outcome of an election.
//!
//! A leader whose machine is off closes no connection: who talks to it learns of its successor from the own log long before
//! any time limit says that it is gone.

use blixard_core::ports::consensus::Consensus;
use blixard_types::NodeId;
use futures_util::StreamExt as _;

/// Waits until this log knows a leader, and another than `lost`. Never ends once the log has stopped.
pub async fn leader_but(log: &dyn Consensus, lost: Option<NodeId>) -> NodeId {
    let mut standings = log.standings();
    while let Some(raft_status) = standings.next().await {
        if let Some(leader) = raft_status.leader.filter(|&leader| lost != Some(leader)) {
            return leader;
        }
    }
    std::future::pending().await
}

/// Waits until the leader of this moment has a successor; during an election, until its winner has.
pub fn succession(log: &dyn Consensus) -> impl Future<Output = ()> + Send + '_ {
    let now = log.raft_status().leader;
    async move {
        let leader = match now {
            Some(leader) => leader,
            None => leader_but(log, None).await,
        };
        leader_but(log, Some(leader)).await;
    }
}
