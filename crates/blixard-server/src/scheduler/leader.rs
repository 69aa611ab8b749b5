//! The leader assigns standby hosts, which prefetch a VM's closure so that it can fail over immediately.
//!
//! This module paces the scan over all VMs. [`Planner::standbys`] chooses the hosts.

use std::time::Duration;

use blixard_core::model::ClusterState;
use blixard_core::model::command::{Command, PlacementCommand};
use blixard_core::scheduler::{Planner, StandbyChange};
use blixard_core::time::BootMillis;
use blixard_model::{Revision, VmId};
use futures_util::future::join_all;

use crate::Server;

/// Interval between scans for VMs that need a standby host. Standby copies of closures are not urgent, and a scan
/// blocks log entries.
const SCAN_INTERVAL_MS: u64 = 1000;
/// Maximum number of VMs whose standby host is decided in one scan.
const BATCH_SIZE: usize = 64;

/// Progress of the leader's scan that assigns standby hosts to VMs.
#[derive(Debug, Default)]
pub(crate) struct StandbyScan {
    /// Earliest time of the next scan for VMs that need a standby host.
    next_at: BootMillis,
    /// The next scan for VMs that need a standby host continues after this VM.
    after: Option<VmId>,
    /// The cluster state revision at which the scan found that no VM up to the VM `after` needs a different standby
    /// host.
    quiet: Option<Revision>,
    /// The cluster state revision at which a complete scan found that no VM needs a different standby host.
    settled: Option<Revision>,
}

impl StandbyScan {
    /// Assigns standby hosts to VMs if a scan is due and the cluster state has changed. Returns the delay until the
    /// next scan, if one is needed.
    pub(crate) async fn scan(&mut self, server: &Server, planner: &mut Planner) -> Option<Duration> {
        let revision = server.state.read(|state| state.applied.revision());
        if self.settled == Some(revision) {
            return None;
        }
        let now = server.clock.boot();
        if now < self.next_at {
            return Some(Duration::from_millis(self.next_at.since(now)));
        }
        self.next_at = BootMillis(now.0.saturating_add(SCAN_INTERVAL_MS));
        let plan = |state: &ClusterState| planner.standbys(state, self.after.as_ref(), BATCH_SIZE);
        let plan = server.state.read(plan);
        let quiet = plan.changes.is_empty() && (self.after.is_none() || self.quiet == Some(revision));
        self.quiet = quiet.then_some(revision);
        self.after = plan.left;
        self.settled = if self.after.is_none() { self.quiet } else { None };
        join_all(plan.changes.into_iter().map(|change| propose(server, change))).await;
        self.settled.is_none().then_some(Duration::from_millis(SCAN_INTERVAL_MS))
    }
}

pub(crate) async fn propose(server: &Server, change: StandbyChange) {
    let StandbyChange { vm, epoch, node } = change;
    let command = PlacementCommand::SetStandby { vm: vm.clone(), epoch, node };
    match server.proposer().submit(Command::Placement(command)).await {
        Ok(_) => tracing::debug!(%vm, node = node.map(|node| node.0), "changed the standby host"),
        Err(failure) => tracing::info!(%vm, %failure, "cannot change the standby host"),
    }
}
