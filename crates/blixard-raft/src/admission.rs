//! Keeps a node out of elections until its log has the entry that admitted it.
//!
//! A node that rejoins after a recovery keeps its ID, and receives the log from the beginning. The memberships at that
//! beginning list it as a voter, perhaps as the only one, although the cluster has long continued without it.

use openraft::Raft;

use crate::machine::Machine;
use crate::node::RaftNode;
use crate::types::TypeConfig;

/// Turns elections on once the log reaches `admitted_at`.
pub(crate) async fn campaign_once_admitted(raft: Raft<TypeConfig, Machine>, admitted_at: u64) {
    let wait = raft.wait(None);
    if wait.metrics(|metrics| metrics.last_log_index >= Some(admitted_at), "its admission").await.is_ok() {
        raft.runtime_config().elect(true);
    }
}

impl RaftNode {
    /// Whether the memberships in this node's log apply to it.
    pub fn is_admitted(&self) -> bool {
        let last = self.status_source().tail.ends().last;
        last.map_or(0, |last| last.index) >= self.admitted_at()
    }
}
