//! Turns openraft's timer off while a node has nothing to decide, so that an idle node sleeps.
//!
//! openraft checks its deadlines about five times per heartbeat interval. A leader only needs to wake for a heartbeat,
//! and a follower cannot start an election while its leader's lease is valid. In every other case the timer runs, so
//! openraft alone decides when an election starts.

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::Fatal;
use openraft::metrics::RaftServerMetrics;
use openraft::{Instant as _, Raft, RaftState, ServerState};
use tokio::time::sleep;

use crate::machine::Machine;
use crate::options::ElectionTiming;
use crate::types::TypeConfig;

/// What a node needs a timer for.
#[derive(Debug, Clone, Copy)]
enum Need {
    /// The node leads a group without other members.
    Nothing,
    Heartbeats,
    /// The node follows a leader, whose lease may expire.
    LeaderLease,
    Election,
}

impl Need {
    fn of(server: &RaftServerMetrics<TypeConfig>) -> Self {
        let members = &server.membership_config;
        let has_other_leader = server.current_leader.is_some_and(|leader| leader != server.id);
        match server.state {
            ServerState::Leader if members.nodes().all(|(&node, _)| node == server.id) => Self::Nothing,
            ServerState::Leader => Self::Heartbeats,
            // The only voter elects itself without waiting for a lease.
            _ if has_other_leader && !members.voter_ids().eq([server.id]) => Self::LeaderLease,
            _ => Self::Election,
        }
    }
}

/// Sends a leader's heartbeats, and runs openraft's timer whenever an election may be due. Ends when the node stops.
pub(crate) async fn run(
    raft: Raft<TypeConfig, Machine>,
    timing: ElectionTiming,
) -> Result<(), Fatal<TypeConfig>> {
    let mut server = raft.server_metrics();
    loop {
        let need = Need::of(&server.borrow_and_update());
        let (ticks, pause) = match need {
            Need::Nothing => (false, None),
            Need::Heartbeats => {
                raft.trigger().heartbeat().await?;
                (false, Some(timing.heartbeat))
            }
            Need::LeaderLease => {
                let contact = raft.with_raft_state(RaftState::vote_last_modified).await?;
                match contact.map(|at| at.elapsed()).filter(|&silence| silence < timing.timeout_max) {
                    Some(silence) => (false, Some(timing.timeout_max.saturating_sub(silence))),
                    // The leader may return without any change of this node's role.
                    None => (true, Some(timing.timeout_max)),
                }
            }
            Need::Election => (true, None),
        };
        raft.runtime_config().tick(ticks);
        tokio::select! {
            biased;
            changed = server.changed() => changed.map_err(|_| Fatal::Stopped)?,
            () = sleep(pause.unwrap_or_default()), if pause.is_some() => {}
        }
    }
}
