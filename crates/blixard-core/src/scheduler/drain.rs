//! Drains a host: moves its VMs to other hosts a few at a time, waiting for earlier ones to become healthy.
//!
//! Plans which VMs leave next, and why the others do not. Out of scope: executing a move, in which the VM stops and the
//! scheduler places it elsewhere at the next epoch.
//!
//! ```text
//! placed ── MoveVm ──▶ stopping ── Stopped ──▶ unplaced ── Place ──▶ elsewhere ── healthy ──▶ moved
//! ```
//! A VM leaves once its destination has its closure. It counts as moving until it is healthy, so a VM that fails to
//! start pauses the drain. After the deadline, all remaining VMs are stopped, whether or not they can run elsewhere.

pub mod volumes;

use std::collections::BTreeMap;

use blixard_model::{Epoch, NodeId, VmId};

use crate::model::command::MoveRequest;
use crate::model::rejection::{DataRejection, Rejection, Unmovable};
use crate::model::{Budgets, ClusterState, Eligibility, Run, Vm, Volume, VolumeDisposition};
use crate::scheduler::moves::NoTarget;
use crate::scheduler::standby::moves::Destination;
use crate::scheduler::{Planner, StandbyChange};
use crate::time::UnixMillis;
use crate::vm::state::pending::WaitingOn;

/// The VMs that leave draining hosts now, and those that wait.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DrainPlan {
    /// The VMs to stop on draining hosts, so that they are placed elsewhere.
    pub moves: Vec<(VmId, Epoch)>,
    /// The moves to begin, for a drain that also moves volumes.
    pub operations: Vec<(VmId, MoveRequest)>,
    /// The closures that destination hosts must prefetch before the next VMs leave.
    pub copies: Vec<StandbyChange>,
    /// The VMs that stay on draining hosts for now.
    pub staying: BTreeMap<VmId, DrainBlocker>,
    /// When to compute the next plan, even if nothing changes until then.
    pub again_at: Option<UnixMillis>,
}

/// Why a VM has not left a draining host yet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DrainBlocker {
    /// The drain's limit of parallel moves is reached, because these VMs are still moving.
    #[error("the drain is waiting for {} to move and become healthy", list(.0))]
    Others(Vec<VmId>),
    #[error(transparent)]
    NoHost(WaitingOn),
    #[error("the drain is waiting for {host} to fetch the VM's closure{}", last_error.as_ref().map_or_default(|why| format!(" (last error: {why})")))]
    Closure {
        host: String,
        /// Why the destination last failed to fetch the closure. The fetch is retried.
        last_error: Option<String>,
    },
    /// Stopping this replica would exceed its group's `update.maxParallel`.
    #[error("the drain is waiting for other replicas of the VM to be available")]
    Replicas,
    #[error("the drain is waiting for the VM's second instance, {0}")]
    SecondInstance(VmId),
    #[error("the VM is stopping")]
    Stopping,
    /// A task is not moved, because it would start from the beginning.
    #[error(
        "tasks are not moved; the task runs on this host until it finishes or the drain's deadline passes"
    )]
    Task,
    #[error("the VM is moving")]
    Moving,
    #[error(transparent)]
    NoTarget(NoTarget),
    #[error("its last move did not succeed, and is retried soon: {reason}")]
    Retry { reason: String },
}

impl DrainBlocker {
    /// Whether the VM stays until an operator acts.
    pub const fn is_lasting(&self) -> bool {
        match self {
            Self::NoTarget(NoTarget::Rejected(Rejection::Data(
                DataRejection::Busy { .. }
                | DataRejection::Changing { .. }
                | DataRejection::Unmovable { reason: Unmovable::Updating | Unmovable::Temporary, .. },
            ))) => false,
            Self::NoHost(_) | Self::NoTarget(_) => true,
            _ => false,
        }
    }
}

fn list(vms: &[VmId]) -> String {
    vms.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Plans the next moves off draining hosts.
pub fn plan(state: &ClusterState, now: UnixMillis) -> DrainPlan {
    let mut plan = DrainPlan::default();
    let drains = |(&node, host): (&NodeId, &crate::model::Node)| match host.eligibility {
        Eligibility::Draining { max_parallel, deadline } => Some((node, max_parallel, deadline)),
        Eligibility::Open | Eligibility::Cordoned => None,
    };
    let drains: Vec<_> = state.nodes.iter().filter_map(drains).collect();
    if drains.is_empty() {
        return plan;
    }
    // Reserve capacity for the VMs that are already moving, before more moves are planned.
    let mut planner = Planner::of(state);
    planner.placements(state, now);
    for (id, _) in state.vms.iter().filter(|(_, vm)| is_leaving(vm)) {
        planner.move_away(state, id);
    }
    let mut budgets = Budgets::default();
    for (node, max_parallel, deadline) in drains {
        let forced = deadline.is_some_and(|deadline| now >= deadline);
        if !forced && let Some(deadline) = deadline {
            plan.again_at = Some(plan.again_at.map_or(deadline, |at| at.min(deadline)));
        }
        let at_a_time = (!forced).then_some(max_parallel);
        let mut on_the_way = on_the_way(state, node);
        if !forced {
            let moving = on_the_way.iter().filter(|id| state.data.pending_move(id).is_some());
            plan.staying.extend(moving.map(|id| (id.clone(), DrainBlocker::Moving)));
        }
        if state.nodes.get(&node).is_some_and(|host| host.moves_volumes) {
            let limits =
                volumes::Limits { node, at_a_time: max_parallel.max(1) as usize, is_overdue: forced, now };
            volumes::plan(state, &mut planner, limits, &mut on_the_way, &mut plan);
        }
        drain(state, &mut planner, &mut budgets, (node, at_a_time), on_the_way, &mut plan);
    }
    plan
}

/// The VMs that have begun to leave a host, and are not healthy elsewhere yet.
pub fn on_the_way(state: &ClusterState, node: NodeId) -> Vec<VmId> {
    let is_source = |(_, image): (_, &Volume)| {
        image.node == node && matches!(image.disposition, VolumeDisposition::Superseded { .. })
    };
    let has_left = |id, vm: &Vm| vm.wanted() && !state.is_task(vm) && state.images_of(id).any(is_source);
    let moving = state.vms.iter().filter(|(id, vm)| state.is_moving_from(id, node) || has_left(id, vm));
    moving.map(|(id, _)| id.clone()).collect()
}

/// Plans the VM moves off one draining host: `at_a_time` in parallel, or all if it is `None`.
fn drain(
    state: &ClusterState,
    planner: &mut Planner,
    budgets: &mut Budgets,
    (node, at_a_time): (NodeId, Option<u32>),
    mut on_the_way: Vec<VmId>,
    plan: &mut DrainPlan,
) {
    for (id, vm) in &state.vms {
        let Run::Placed { node: at, epoch, .. } = vm.run else { continue };
        if at != node || plan.staying.contains_key(id) {
            continue;
        }
        if !vm.should_keep_placement() {
            plan.staying.insert(id.clone(), DrainBlocker::Stopping);
            continue;
        }
        let Some(at_a_time) = at_a_time else {
            plan.moves.push((id.clone(), epoch));
            continue;
        };
        if state.is_task(vm) {
            plan.staying.insert(id.clone(), DrainBlocker::Task);
        } else if state.rollouts.surges.contains_key(id)
            && let Some(second) = state.spare_name(id)
        {
            plan.staying.insert(id.clone(), DrainBlocker::SecondInstance(second));
        } else if on_the_way.len() >= at_a_time.max(1) as usize {
            plan.staying.insert(id.clone(), DrainBlocker::Others(on_the_way.clone()));
        } else if let Some(to) = planner.move_away(state, id) {
            match Destination::of(id, vm, to) {
                Destination::Ready if !state.moves_by_surge(id, vm) && !budgets.take(state, id) => {
                    plan.staying.insert(id.clone(), DrainBlocker::Replicas);
                }
                Destination::Ready => {
                    plan.moves.push((id.clone(), epoch));
                    on_the_way.push(id.clone());
                }
                Destination::Lacks { ask, last_error } => {
                    plan.copies.extend(ask);
                    let host = state.nodes.get(&to).map_or_default(|node| node.name.to_string());
                    plan.staying.insert(id.clone(), DrainBlocker::Closure { host, last_error });
                }
            }
        } else if let Some(waiting) = planner.refusals(state, id) {
            plan.staying.insert(id.clone(), DrainBlocker::NoHost(waiting));
        }
    }
}

fn is_leaving(vm: &Vm) -> bool {
    vm.wanted() && !vm.should_keep_placement() && vm.run.host().is_some()
}

#[cfg(test)]
mod tests;
