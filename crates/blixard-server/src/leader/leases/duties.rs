//! What the keeper of leases proposes, each until its outcome is known.

use std::time::Duration;

use blixard_core::fencing::LeaseTimings;
use blixard_core::ports::consensus::ProposeError;
use blixard_core::state_machine::command::{Command, FenceCommand};
use blixard_core::state_machine::state::LeaderStamp;
use blixard_types::NodeId;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;

use crate::Server;
use crate::proposer::{ProposeFailure, Proposer};

/// Pause before it is asked again what became of a command.
const ASK_AGAIN: Duration = Duration::from_millis(200);

/// Commands under way.
pub(super) struct Duties {
    proposer: Proposer,
    under_way: FuturesUnordered<BoxFuture<'static, Option<FenceCommand>>>,
    /// Which ones, so that none is proposed beside itself.
    known: Vec<FenceCommand>,
    /// How often the leadership was to be handed over.
    handovers: usize,
}

impl Duties {
    pub(super) fn new(server: &Server) -> Self {
        let (proposer, under_way) = (server.proposer_here(), FuturesUnordered::new());
        Self { proposer, under_way, known: Vec::new(), handovers: 0 }
    }

    pub(super) fn propose(&mut self, duty: FenceCommand) {
        if self.known.contains(&duty) {
            return;
        }
        self.known.push(duty.clone());
        let proposer = self.proposer.clone();
        self.under_way.push(Box::pin(async move {
            carry_out(&proposer, &duty).await;
            Some(duty)
        }));
    }

    /// The next outcome that is known: the host, if one was to be given up, and by which leadership. Another one may give
    /// it up again. None if nothing is under way.
    pub(super) async fn next(&mut self) -> Option<Option<(NodeId, LeaderStamp)>> {
        let done = self.under_way.next().await?;
        let Some(done) = done else { return Some(None) };
        self.known.retain(|known| *known != done);
        match done {
            FenceCommand::NodeLost { node, stamp } => Some(Some((node, stamp))),
            _ => Some(None),
        }
    }

    /// Has the state say what this server's configuration says.
    pub(super) fn set_times(&mut self, server: &Server, timings: Option<LeaseTimings>) {
        let Some(timings) = timings else { return };
        let wanted = server.replica.read(|state| {
            state.identity.is_some()
                && state.fencing.timings != timings
                && state.fencing.pending_change.is_none()
        });
        if wanted {
            self.propose(FenceCommand::SetLeaseTimings { timings });
        }
    }

    /// Hands the leadership to another voter, because of this server's clock.
    pub(super) fn step_down(&mut self, server: &Server) {
        let voters = server.log.raft_status().voters;
        let others: Vec<NodeId> = voters.into_iter().filter(|&voter| voter != server.node).collect();
        // In turn: the one before may be down, or its clock may be off as well.
        let Some(&to) = others.get(self.handovers % others.len().max(1)) else {
            return tracing::error!(
                "this server's clock is slewed by more than 1 %, and no other can lead: vms of a dead host are not moved until it is steady"
            );
        };
        self.handovers += 1;
        tracing::error!(%to, "this server's clock is slewed by more than 1 %: another one is to lead");
        let membership = server.membership.clone();
        self.under_way.push(Box::pin(async move {
            if let Err(error) = membership.transfer_leadership(to).await {
                tracing::warn!(%to, %error, "the leadership is not handed over");
            }
            None
        }));
    }
}

/// Proposes a command until it is known what became of it. The same request is applied once.
async fn carry_out(proposer: &Proposer, duty: &FenceCommand) {
    let request = proposer.fresh_request();
    loop {
        match proposer.propose_when_there_is_room(request, Command::Fence(duty.clone())).await {
            Ok(_) => return tracing::info!(?duty, "done"),
            Err(ProposeFailure::Log(ProposeError::OutcomeUnknown | ProposeError::NoQuorum)) => {
                tokio::time::sleep(ASK_AGAIN).await;
            }
            // Rejected, or never in the log.
            Err(failure) => {
                return tracing::info!(?duty, reason = blixard_types::chain(&failure), "not done");
            }
        }
    }
}
