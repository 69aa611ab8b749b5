//! The leader reconciles Raft membership with the replicated state, one step at a time.

use std::time::Duration;

use blixard_core::cluster::membership::{Group, MembershipStep, plan};
use blixard_core::model::command::{Command, MembershipCommand};
use blixard_core::ports::members::MembershipError;
use blixard_core::time::UnixMillis;
use futures_util::StreamExt as _;

use crate::Server;

/// How often the leader checks the Raft membership. It is polled, because a member can become unresponsive without any
/// change of the state.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Keeps the Raft membership in line with the cluster's servers, until the future is dropped.
pub async fn run(server: Server) {
    let mut leads_since: Option<(u64, UnixMillis)> = None;
    loop {
        let raft_status = server.log.raft_status();
        if raft_status.leads() {
            let now = server.clock.wall();
            let (_, since) = *leads_since.get_or_insert((raft_status.term, now));
            if let Some(group) = group(&server, now.since(since))
                && let Some(step) = server.state.read(|state| plan(state, &group))
            {
                take(&server, step).await;
            }
        }
        leads_since = leads_since.filter(|(term, _)| raft_status.leads() && *term == raft_status.term);
        if !raft_status.leads() {
            server.log.raft_statuses().any(|status| std::future::ready(status.leads())).await;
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
