//! Turns openraft's heartbeat timer off while a node has no peers, so that a single server sleeps.
//!
//! Elections have a separate timer, which this module does not affect.

use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver as _;

use crate::machine::Machine;
use crate::types::TypeConfig;

/// Follows the membership until the node stops.
pub(crate) async fn run(raft: Raft<TypeConfig, Machine>) {
    let mut server = raft.server_metrics();
    let config = raft.runtime_config();
    loop {
        let has_peers =
            server.borrow_and_update().membership_config.nodes().any(|(node, _)| node != raft.node_id());
        // A follower's metrics change with each heartbeat, and setting the flag wakes openraft.
        if config.is_tick_enabled() != has_peers {
            config.tick(has_peers);
        }
        if server.changed().await.is_err() {
            return;
        }
    }
}
