//! The leader reconciles Raft membership with the replicated state, one step at a time.

pub(crate) mod digest_check;

use std::time::Duration;

use blixard_core::cluster::membership::{Group, MembershipStep, plan};
use blixard_core::model::command::{Command, MembershipCommand};
use blixard_core::ports::members::MembershipError;
use tonic::Status;

use crate::Server;

/// How often the leader checks the Raft membership. It is polled, because a member can become unresponsive without any
/// change of the state.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) async fn run(server: Server) -> Result<(), Status> {
    let since = server.clock.wall();
    loop {
        if let Some(group) = group(&server, server.clock.wall().since(since))
            && let Some(step) = server.state.read(|state| plan(state, &group))
        {
            take(&server, step).await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The leader's view of the Raft group. `None` if this server is not the leader.
pub(crate) fn group(server: &Server, led_ms: u64) -> Option<Group> {
    let raft_status = server.log.raft_status();
    let members = server.membership.progress()?;
    Some(Group { leader: raft_status.node, led_ms, members, change: raft_status.change })
}

async fn take(server: &Server, step: MembershipStep) {
    let description = format!("{step:?}");
    match attempt(server, step).await {
        Ok(()) => tracing::info!(step = description, "changed Raft membership"),
        // The membership change failed. The next poll plans it again.
        Err(reason) => {
            tracing::warn!(step = description, reason, "cannot change Raft membership; retrying");
        }
    }
}

async fn attempt(server: &Server, step: MembershipStep) -> Result<(), String> {
    let text = |error: MembershipError| error.to_string();
    let membership = &server.membership;
    match step {
        MembershipStep::Add { node, name, address } => {
            membership.add_learner(node, name.to_string(), address.to_string()).await.map_err(text)
        }
        MembershipStep::Voters(voters) => membership.set_voters(voters).await.map_err(text),
        MembershipStep::HandOver { to } => membership.transfer_leadership(to).await.map_err(text),
        MembershipStep::Expel { node } => membership.remove(node).await.map_err(text),
        MembershipStep::Forget { node } => {
            let command = Command::Membership(MembershipCommand::ForgetNode { node });
            server.proposer().submit(command).await.map(drop).map_err(|failure| failure.to_string())
        }
    }
}
