//! The commands that the leader proposes about host leases, such as declaring a host lost. Each is retried until its
//! outcome is known.

use std::time::Duration;

use blixard_core::fencing::state::timings::LeaseTimings;
use blixard_core::model::LeaderStamp;
use blixard_core::model::command::{Command, FenceCommand};
use blixard_core::ports::consensus::ProposeError;
use blixard_model::{NodeId, chain};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;

use crate::Server;
use crate::proposer::{ProposeFailure, Proposer};

/// Delay before retrying a proposal whose outcome is unknown.
const PROPOSE_RETRY_DELAY: Duration = Duration::from_millis(200);

/// The lease commands that the leader has proposed and that are not applied yet.
pub(super) struct Duties {
    proposer: Proposer,
    in_flight: FuturesUnordered<BoxFuture<'static, Option<FenceCommand>>>,
    /// The lease commands that are being proposed, tracked to avoid proposing duplicates.
    known: Vec<FenceCommand>,
    /// Number of leadership transfers attempted.
    handovers: usize,
}

impl Duties {
    pub(super) fn new(server: &Server) -> Self {
        let proposer = server.proposer_here();
        let in_flight = FuturesUnordered::new();
        Self { proposer, in_flight, known: Vec::new(), handovers: 0 }
    }

    pub(super) fn propose(&mut self, duty: FenceCommand) {
        if self.known.contains(&duty) {
            return;
        }
        self.known.push(duty.clone());
        let proposer = self.proposer.clone();
        self.in_flight.push(Box::pin(async move {
            propose_until_known(&proposer, &duty).await;
            Some(duty)
        }));
    }

    /// Waits for the next proposed lease command to finish. For `NodeLost`, returns the host and the stamp that
    /// identifies the proposing leader, because a later leader may declare the same host lost again. Returns `None` if
    /// no command is in flight.
    pub(super) async fn next(&mut self) -> Option<Option<(NodeId, LeaderStamp)>> {
        let done = self.in_flight.next().await?;
        let Some(done) = done else { return Some(None) };
        self.known.retain(|known| *known != done);
        match done {
            FenceCommand::NodeLost { node, stamp } => Some(Some((node, stamp))),
            _ => Some(None),
        }
    }

    /// Proposes this server's configured lease timings if the cluster state has different ones.
    pub(super) fn set_times(&mut self, server: &Server, timings: Option<LeaseTimings>) {
        let Some(timings) = timings else { return };
        let wanted = server.state.read(|state| {
            state.identity.is_some()
                && state.fencing.timings != timings
                && state.fencing.pending_change.is_none()
        });
        if wanted {
            self.propose(FenceCommand::SetLeaseTimings { timings });
        }
    }

    /// Transfers leadership to another voter because this server's clock is being slewed.
    pub(super) fn step_down(&mut self, server: &Server) {
        let voters = server.log.raft_status().voters;
        let others: Vec<NodeId> = voters.into_iter().filter(|&voter| voter != server.node).collect();
        // Try each voter in turn, because the previous target of a leadership transfer may be down or have an
        // unreliable clock too.
        let Some(&to) = others.get(self.handovers % others.len().max(1)) else {
            return tracing::error!(
                "this server's clock is slewed by more than 1% and there is no other voter; VMs of dead \
                 hosts will not fail over until the clock is steady"
            );
        };
        self.handovers += 1;
        tracing::error!(%to, "this server's clock is slewed by more than 1%; transferring leadership");
        let membership = server.membership.clone();
        self.in_flight.push(Box::pin(async move {
            if let Err(error) = membership.transfer_leadership(to).await {
                tracing::warn!(%to, %error, "cannot transfer leadership");
            }
            None
        }));
    }
}

/// Proposes a command until its outcome is known. Retries reuse the request ID, so it is applied at most once.
async fn propose_until_known(proposer: &Proposer, duty: &FenceCommand) {
    let request = proposer.fresh_request();
    loop {
        match proposer.propose_with_retry(request, Command::Fence(duty.clone())).await {
            Ok(_) => return tracing::info!(?duty, "applied fencing command"),
            Err(ProposeFailure::Log(
                ProposeError::OutcomeUnknown | ProposeError::NoQuorum | ProposeError::Behind,
            )) => {
                tokio::time::sleep(PROPOSE_RETRY_DELAY).await;
            }
            // The command was rejected or never reached the log.
            Err(failure) => {
                return tracing::info!(?duty, reason = chain(&failure), "fencing command failed");
            }
        }
    }
}
