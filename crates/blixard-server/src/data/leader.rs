//! The leader begins the scheduled backups of VMs, ends the rehearsals whose temporary VM cannot be placed, and stops
//! outgoing VMs whose capacity is needed.

pub(crate) mod upkeep;
pub(crate) mod verifications;

use std::collections::BTreeMap;
use std::time::Duration;

use blixard_core::data::state::OperationPhase;
use blixard_core::model::ClusterState;
use blixard_core::model::command::{Command, DataCommand};
use blixard_core::schedule::backups;
use blixard_core::scheduler::Planner;
use blixard_core::time::UnixMillis;
use blixard_model::OperationId;
use tokio::time::Instant;

use crate::Server;
use crate::leader::propose;

/// The shortest time between two scans. Each one parses every schedule.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The longest time between two scans while anything may become due.
const INTERVAL_MAX: Duration = Duration::from_secs(10);
/// How long a temporary VM may wait for a place.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct OperationScan {
    scanned: Option<Instant>,
    /// Since when the temporary VM of each rehearsal has waited.
    unplaced: BTreeMap<OperationId, Instant>,
}

impl OperationScan {
    /// Returns the delay until the next call, if one is needed.
    pub(crate) async fn scan(&mut self, server: &Server, planner: &mut Planner) -> Option<Duration> {
        let is_idle = server.state.read(|ClusterState { rollouts, data, .. }| {
            rollouts.pruned.is_empty()
                && rollouts.handovers.is_empty()
                && data.protected.is_empty()
                && data.operations.is_empty()
        });
        if is_idle {
            return None;
        }
        if self.scanned.is_some_and(|at| at.elapsed() < INTERVAL_MIN) {
            return Some(INTERVAL_MIN);
        }
        self.scanned = Some(Instant::now());
        let now = server.clock.wall();
        if let Some(command) = server.state.read(|state| blixard_core::scheduler::room::plan(state, now)) {
            propose(server, Command::Rollout(command), "stopping VMs that are to be pruned, to make room")
                .await;
        }
        let commands = server
            .state
            .read(|state| [backups::plan(state, now), self.overdue(state, planner, now)].concat());
        for command in commands {
            let what = match &command {
                DataCommand::Begin { vm, .. } | DataCommand::MissBackup { vm, .. } => {
                    format!("the backup of {vm} is due")
                }
                _ => "ending a rehearsal that has no place".to_owned(),
            };
            propose(server, Command::Data(command), &what).await;
        }
        Some(INTERVAL_MAX)
    }

    fn overdue(&mut self, state: &ClusterState, planner: &mut Planner, now: UnixMillis) -> Vec<DataCommand> {
        let booting = state.data.operations.values().filter(|open| open.phase == OperationPhase::Booting);
        let clones = booting.filter_map(|open| Some((open.id, open.clone_vm()?)));
        let waiting: BTreeMap<_, _> =
            clones.filter(|(_, id)| state.vms.get(*id).is_some_and(|vm| vm.run.host().is_none())).collect();
        self.unplaced.retain(|id, _| waiting.contains_key(id));
        let mut commands = Vec::new();
        for (operation, clone) in waiting {
            if self.unplaced.entry(operation).or_insert_with(Instant::now).elapsed() >= PLACEMENT_TIMEOUT
                && let Some(reason) = planner.plan(state, now).waiting.get(clone)
            {
                let failure = Some(format!("the temporary VM cannot be placed: {reason}"));
                commands.push(DataCommand::Cancel { operation, failure });
            }
        }
        commands
    }
}
