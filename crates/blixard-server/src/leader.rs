//! The leader's scheduling loop: proposes placements, the steps of rollouts, and the moves for drains, rebalancing and
//! preemption.
//!
//! The planner's cache is derived from the state, so a new leader continues where the previous one stopped. Rejected
//! placements and VMs that wait for capacity are planned again when the state changes.

pub mod duties;

use std::time::Duration;

use blixard_core::fencing::assignment::trace::{TRACE_TARGET, deployment_of};
use blixard_core::model::command::{
    Command, DataCommand, OperationRequest, PlacementCommand, RolloutCommand,
};
use blixard_core::rollout::frozen;
use blixard_core::scheduler::preempt::{self, Eviction};
use blixard_core::scheduler::rebalance::execute::{self, RebalanceStep};
use blixard_core::scheduler::{Planner, drain};
use blixard_core::time::UnixMillis;
use blixard_model::{NodeId, VmId};
use futures_util::future::join_all;
use futures_util::{FutureExt, StreamExt};
use tokio::time::Instant;
use tracing::field::{Empty, display};
use tracing::{Level, Span};

use crate::{Server, data, scheduler, task};

/// Number of VM placements that are planned and proposed in one batch. Large enough to share one disk sync of the Raft
/// log, and small enough to keep planning short, because it blocks log entries and lease renewals.
const PLACEMENTS_PER_ROUND: usize = 64;

/// Delay before a rollout's steps are proposed again, if the state has not changed.
const ADVANCE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// How often rollouts are planned while VMs queue for placement. Each plan visits every VM of every open deployment.
const BACKLOG_ADVANCE_INTERVAL: Duration = Duration::from_millis(500);

/// Runs the tasks of the cluster's leader, until the Raft node stops.
pub async fn run(server: Server) {
    let mut raft_statuses = server.consensus.raft_statuses();
    let mut changes = server.state.changes();
    let mut planner = Planner::default();
    let mut standby_scan = scheduler::leader::StandbyScan::default();
    let mut timetable = task::leader::Timetable::default();
    let mut operation_scan = data::leader::OperationScan::default();
    let mut advanced_at = Instant::now();
    loop {
        changes.mark_unchanged();
        let mut pause = None;
        let leads = server.consensus.raft_status().leads();
        if leads && !server.state.read(|state| state.machine_version.is_supported()) {
            // The proposer refuses the commands of the other planners.
            let (_, replan) = place(&server, &mut planner).await;
            pause = replan.map(|at| delay_until(&server, at));
        } else if leads {
            let next_due = timetable.fire(&server).await;
            let (count, placed) = place(&server, &mut planner).await;
            let drained = drain(&server).await;
            rebalance(&server).await;
            preempt(&server).await;
            let replan = placed.into_iter().chain(drained).min().map(|at| delay_until(&server, at));
            let rolled = if count == PLACEMENTS_PER_ROUND && advanced_at.elapsed() < BACKLOG_ADVANCE_INTERVAL
            {
                Some(BACKLOG_ADVANCE_INTERVAL)
            } else {
                advanced_at = Instant::now();
                advance_rollouts(&server).await
            };
            let scanned = standby_scan.scan(&server, &mut planner).await;
            let operations = operation_scan.scan(&server, &mut planner).await;
            pause = replan.into_iter().chain(scanned).chain(next_due).chain(operations).chain(rolled).min();
        }
        let again = async {
            match pause {
                Some(pause) => tokio::time::sleep(pause).await,
                None => std::future::pending().await,
            }
        };
        futures_util::select_biased! {
            raft_status = raft_statuses.next().fuse() => if raft_status.is_none() { return },
            changed = changes.changed().fuse() => if changed.is_err() { return },
            () = again.fuse() => {}
        }
    }
}

/// Proposes the VM placements that the scheduler has planned. Returns their number, and when the plan may change.
async fn place(server: &Server, planner: &mut Planner) -> (usize, Option<UnixMillis>) {
    let now = server.clock.wall();
    let plan = server.state.read(|state| planner.next_placements(state, now, PLACEMENTS_PER_ROUND));
    let count = plan.placements.len();
    let proposals = plan.placements.into_iter().map(|placement| async move {
        let vm = &placement.vm;
        let node = placement.node;
        let epoch = placement.epoch;
        let span = placement_span(server, vm, node);
        match server.proposer().submit(Command::Place { vm: vm.clone(), node, epoch }).await {
            Ok(_) => tracing::info!(%vm, %node, %epoch, "placed VM"),
            Err(failure) => {
                span.record("error", display(&failure));
                tracing::info!(%vm, %node, %epoch, %failure, "cannot place VM");
            }
        }
    });
    join_all(proposals).await;
    (count, plan.again_at)
}

/// The time until a planner asked to run again, plus a millisecond, so that the moment has certainly passed.
fn delay_until(server: &Server, at: UnixMillis) -> Duration {
    Duration::from_millis(at.since(server.clock.wall()) + 1)
}

/// Begins the span of a placement, if it is part of a deployment.
fn placement_span(server: &Server, vm: &VmId, node: NodeId) -> Span {
    if !tracing::span_enabled!(target: TRACE_TARGET, Level::TRACE) {
        return Span::none();
    }
    let span = server.state.read(|state| {
        let deployment = deployment_of(state, vm)?;
        let host = &state.nodes.get(&node)?.name;
        Some(tracing::trace_span!(target: TRACE_TARGET, "place", %deployment, %vm, %host, error = Empty))
    });
    span.unwrap_or_else(Span::none)
}

/// Proposes the next steps of the deployments in progress. Returns the delay after which more may be due.
async fn advance_rollouts(server: &Server) -> Option<Duration> {
    let now = server.clock.wall();
    let plan = server.state.read(|state| frozen::plan(state, now));
    if plan.actions.is_empty() {
        return plan.again_at.map(|at| delay_until(server, at));
    }
    if let Err(failure) = server.proposer().submit(Command::Rollout(RolloutCommand::Advance)).await {
        tracing::info!(%failure, "cannot advance the deployments");
    }
    Some(ADVANCE_RETRY_DELAY)
}

/// Proposes VM moves away from draining hosts. Returns when to plan again.
async fn drain(server: &Server) -> Option<UnixMillis> {
    let now = server.clock.wall();
    let plan = server.state.read(|state| drain::plan(state, now));
    for (vm, epoch) in plan.moves {
        match server.proposer().submit(Command::MoveVm { vm: vm.clone(), epoch }).await {
            Ok(_) => tracing::info!(%vm, %epoch, "moving VM off a draining host"),
            Err(failure) => tracing::info!(%vm, %epoch, %failure, "cannot move VM off a draining host"),
        }
    }
    for (vm, request) in plan.operations {
        let what = format!("moving VM {vm} off a draining host");
        let begin = DataCommand::Begin { vm, request: OperationRequest::Move(request) };
        propose(server, Command::Data(begin), &what).await;
    }
    join_all(plan.copies.into_iter().map(|copy| scheduler::leader::propose(server, copy))).await;
    plan.again_at
}

/// Proposes the next VM moves of a running rebalance, or ends the rebalance if none remain.
async fn rebalance(server: &Server) {
    match server.state.read(execute::next) {
        RebalanceStep::Wait => {}
        RebalanceStep::Copies(copies) => {
            join_all(copies.into_iter().map(|copy| scheduler::leader::propose(server, copy))).await;
        }
        RebalanceStep::Moves(moves) => {
            for (vm, epoch) in moves {
                let command = Command::MoveVm { vm: vm.clone(), epoch };
                propose(server, command, &format!("moving {vm} to rebalance the cluster")).await;
            }
        }
        RebalanceStep::End => {
            let command = Command::Placement(PlacementCommand::EndRebalance);
            propose(server, command, "rebalance finished").await;
        }
    }
}

/// Proposes evictions that free capacity for other VMs, if preemption is enabled.
async fn preempt(server: &Server) {
    let now = server.clock.wall();
    for Eviction { vm, epoch, by, .. } in server.state.read(|state| preempt::plan(state, now)) {
        let command = PlacementCommand::Preempt { vm: vm.clone(), epoch, by: by.clone() };
        propose(server, Command::Placement(command), &format!("preempting {vm} for {by}")).await;
    }
}

pub(crate) async fn propose(server: &Server, command: Command, what: &str) {
    match server.proposer().submit(command).await {
        Ok(_) => tracing::info!("{what}"),
        Err(failure) => tracing::info!(%failure, "proposal failed: {what}"),
    }
}
