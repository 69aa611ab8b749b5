//! The leader has other hosts keep copies of what vms run, so that these can go there at once.
//!
//! Owns: how often it is looked whether all have theirs. Refuses to know: which host is chosen ([`Planner::standbys`]).

use std::time::Duration;

use blixard_core::ports::BootMillis;
use blixard_core::scheduler::{Planner, StandbyChange};
use blixard_core::state_machine::command::{Command, PlacementCommand};
use blixard_core::state_machine::state::ClusterState;
use blixard_types::{Revision, VmId};
use futures_util::future::join_all;

use crate::Server;

/// Pause between two looks at all vms: copies are not urgent, and entries wait for a look.
const EVERY_MS: u64 = 1000;
/// Vms that are decided in one look.
const AT_A_TIME: usize = 64;

/// Where the looks are.
#[derive(Debug, Default)]
pub(super) struct Looks {
    /// When the next one may be.
    next_at: BootMillis,
    /// After which vm the next one goes on.
    after: Option<VmId>,
    /// The state in which nothing was to do for all vms before that.
    quiet: Option<Revision>,
    /// The state in which nothing was to do for any.
    settled: Option<Revision>,
}

impl Looks {
    /// Looks, if it is time and something has changed; gives the pause until the next look, if one is due.
    pub(super) async fn look(&mut self, server: &Server, planner: &mut Planner) -> Option<Duration> {
        let revision = server.replica.read(|state| state.applied.revision());
        if self.settled == Some(revision) {
            return None;
        }
        let now = server.clock.boot();
        if now < self.next_at {
            return Some(Duration::from_millis(self.next_at.since(now)));
        }
        self.next_at = BootMillis(now.0.saturating_add(EVERY_MS));
        let plan = |state: &ClusterState| planner.standbys(state, self.after.as_ref(), AT_A_TIME);
        let plan = server.replica.read(plan);
        let quiet = plan.changes.is_empty() && (self.after.is_none() || self.quiet == Some(revision));
        self.quiet = Some(revision).filter(|_| quiet);
        self.after = plan.left;
        self.settled = self.quiet.filter(|_| self.after.is_none());
        join_all(plan.changes.into_iter().map(|change| propose(server, change))).await;
        self.settled.is_none().then_some(Duration::from_millis(EVERY_MS))
    }
}

pub(super) async fn propose(server: &Server, change: StandbyChange) {
    let StandbyChange { vm, epoch, node } = change;
    let proposer = server.proposer();
    let command = PlacementCommand::SetStandby { vm: vm.clone(), epoch, node };
    match proposer.propose(proposer.fresh_request(), Command::Placement(command)).await {
        Ok(_) => tracing::debug!(%vm, node = node.map(|node| node.0), "another host is to keep a copy"),
        Err(failure) => tracing::info!(%vm, %failure, "no other host is told to keep a copy"),
    }
}
