//! The part of `node drain --move-volumes` that moves VMs by operations: those with local volumes, and those that can
//! move live.

use std::collections::BTreeSet;

use blixard_model::definition::MovePolicy;
use blixard_model::{FailureCause, NodeId, VmId};

use super::{DrainBlocker, DrainPlan};
use crate::data::state::{MoveMethod, Operation, OperationPhase, OperationResult};
use crate::model::ClusterState;
use crate::model::command::{MoveRequest, OperationRequest};
use crate::model::rejection::{DataRejection, Rejection, Unmovable};
use crate::scheduler::Planner;
use crate::scheduler::moves::{self, NoTarget};
use crate::time::UnixMillis;

/// The delay before a move that has failed or was cancelled is begun again.
const RETRY_DELAY_MS: u64 = 30_000;

/// The VMs that are placed on a host or have local volumes there, including stopped and deleted ones.
pub fn residents(state: &ClusterState, node: NodeId) -> BTreeSet<&VmId> {
    let stored = state
        .volumes
        .iter()
        .filter(|(_, volumes)| volumes.values().any(|volume| volume.stored_on() == Some(node)));
    stored.map(|(id, _)| id).chain(state.vms.on(node).into_iter().map(|(id, _)| id)).collect()
}

/// Decides how one VM leaves a host. `None` leaves it to the ordinary drain.
pub fn request(
    state: &ClusterState,
    planner: &mut Planner,
    id: &VmId,
    node: NodeId,
) -> Option<Result<MoveRequest, NoTarget>> {
    let vm = state.vms.get(id);
    let policy = vm.and_then(|vm| state.target_spec(vm)).map_or_default(|spec| spec.placement.move_policy);
    // A guest whose memory could not be moved would fail in the same way again.
    let cannot_migrate = last_failure(state, id, node).is_some_and(|failed| {
        let Some(OperationResult::Failed(reason)) = failed.end.as_ref().map(|end| &end.result) else {
            return false;
        };
        matches!(failed.phase, OperationPhase::Starting | OperationPhase::Migrating)
            || reason.has_cause(FailureCause::CpuDiffers)
    });
    let live = (cannot_migrate && policy == MovePolicy::Auto).then_some(false);
    let chosen =
        moves::choose(state, planner, id, live).map(|request| MoveRequest { is_drain: true, ..request });
    let is_live = |request: &MoveRequest| {
        let planned = state.plan_operation(id, &OperationRequest::Move(*request));
        planned
            .is_ok_and(|operation| operation.as_move().is_some_and(|moved| moved.method == MoveMethod::Live))
    };
    let needs_move = state.volumes_of(id).any(|(_, volume)| volume.stored_on() == Some(node))
        || state.target_share_pin(id) == Some(node)
        || matches!(policy, MovePolicy::Live | MovePolicy::Never);
    // A VM that surges moves without downtime anyway.
    let surges = vm.is_some_and(|vm| state.moves_by_surge(id, vm));
    (needs_move || !surges && chosen.as_ref().is_ok_and(is_live)).then_some(chosen)
}

/// The VM's last move away from this host, if it has ended before its commit.
fn last_failure<'a>(state: &'a ClusterState, id: &VmId, node: NodeId) -> Option<&'a Operation> {
    let last = state.data.ended.iter().rfind(|ended| ended.vm == *id && ended.as_move().is_some())?;
    last.pending_move().is_some_and(|moved| moved.from == node).then_some(last)
}

#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) node: NodeId,
    pub(super) at_a_time: usize,
    /// After the deadline, the ordinary drain stops every VM, and its volumes move then.
    pub(super) is_overdue: bool,
    pub(super) now: UnixMillis,
}

/// Begins as many moves as the drain allows, and adds them to `on_the_way`.
pub(super) fn plan(
    state: &ClusterState,
    planner: &mut Planner,
    Limits { node, at_a_time, is_overdue, now }: Limits,
    on_the_way: &mut Vec<VmId>,
    plan: &mut DrainPlan,
) {
    for id in residents(state, node) {
        let is_placed = state.vms.get(id).is_some_and(|vm| vm.run.host().is_some());
        if plan.staying.contains_key(id) || is_overdue && is_placed {
            continue;
        }
        let Some(chosen) = request(state, planner, id, node) else { continue };
        let ended = last_failure(state, id, node).and_then(|failed| failed.end.as_ref());
        let retry =
            ended.filter(|end| !end.at.is_future(now)).map(|end| (end.at.plus(RETRY_DELAY_MS), &end.result));
        let blocker = match (chosen, retry) {
            (
                Err(NoTarget::Rejected(Rejection::Data(DataRejection::Unmovable {
                    reason: Unmovable::Task,
                    ..
                }))),
                _,
            ) => DrainBlocker::Task,
            (Err(reason), _) => DrainBlocker::NoTarget(reason),
            (Ok(_), Some((at, result))) if now < at => {
                plan.again_at = Some(plan.again_at.map_or(at, |again| again.min(at)));
                let reason = result.without_console().reason().unwrap_or_default().to_owned();
                DrainBlocker::Retry { reason }
            }
            // The VMs that the deadline has stopped wait for their own move.
            (Ok(_), _) if on_the_way.len() >= at_a_time && !(is_overdue && on_the_way.contains(id)) => {
                DrainBlocker::Others(on_the_way.clone())
            }
            (Ok(request), _) => {
                plan.operations.push((id.clone(), request));
                on_the_way.push(id.clone());
                DrainBlocker::Moving
            }
        };
        plan.staying.insert(id.clone(), blocker);
    }
}
