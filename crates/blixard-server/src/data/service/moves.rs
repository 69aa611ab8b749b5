//! The calls that move one VM, or everything on a host.

use blixard_api::hint::with_hint;
use blixard_api::v1::{
    self, MoveVmRequest, MoveVmResponse, MoveVolumesRequest, MoveVolumesResponse, RemainingVm,
};
use blixard_convert::{operation_view, vm_id};
use blixard_core::access::state::TenantRole;
use blixard_core::data::state::Operation;
use blixard_core::model::ClusterState;
use blixard_core::model::command::{Command, DataCommand, FenceCommand, MoveRequest, OperationRequest};
use blixard_core::model::rejection::{DataRejection, Rejection};
use blixard_core::scheduler::Planner;
use blixard_core::scheduler::drain::{self, DrainBlocker, DrainPlan, volumes};
use blixard_core::scheduler::moves::{self, NoTarget};
use blixard_core::time::UnixMillis;
use blixard_model::{NodeId, VmId};
use tonic::Status;

use super::refused;
use crate::cluster::service::change::find as find_node;
use crate::{Caller, Server};

/// The name of a move without shares in the audit log.
const LEAVE_SHARES_ACTION: &str = "vm move --leave-directories";

fn no_target(error: NoTarget) -> Status {
    match error {
        NoTarget::Rejected(rejection) => refused(rejection),
        NoTarget::Hosts { .. } => with_hint(
            Status::failed_precondition(error.to_string()),
            "run `blixard node list`, and make room on a host",
        ),
    }
}

fn planned(state: &ClusterState, vm: &VmId, request: MoveRequest) -> Result<Operation, Rejection> {
    state.plan_operation(vm, &OperationRequest::Move(request))
}

fn preview(state: &ClusterState, operation: &Operation) -> v1::Operation {
    v1::Operation { id: 0, total_bytes: operation.size_mib() << 20, ..operation_view(state, operation) }
}

impl Server {
    pub(super) async fn move_without_shares(
        &self,
        caller: &Caller,
        request: MoveVmRequest,
    ) -> Result<MoveVmResponse, Status> {
        let vm = vm_id(&request.vm)?;
        caller.audit_unless(request.dry_run);
        caller.describe(LEAVE_SHARES_ACTION, "");
        caller.require_on(&vm, TenantRole::Deployer)?;
        self.linearize().await?;
        let only_releases = self.state.read(|state| {
            let has_more = state.volumes_of(&vm).any(|(_, volume)| volume.stored_on().is_some())
                || state.vms.get(&vm).is_some_and(|record| record.run.host().is_some());
            state.target_share_pin(&vm).is_some_and(|host| !has_more || state.data_host(&vm, host).is_err())
        });
        if !only_releases {
            let moved = self.move_vm(caller, request, OperationRequest::MoveWithoutShares).await;
            caller.describe(LEAVE_SHARES_ACTION, "");
            return moved;
        }
        let to = self.state.read(|state| {
            let to = (!request.node.is_empty()).then(|| find_node(state, &request.node)).transpose()?;
            state.check_release(&vm, to).map(|()| to).map_err(refused)
        })?;
        if !request.dry_run {
            let command = Command::Data(DataCommand::ReleaseShares { vm, to });
            self.ask_for(self.request_id(&request.request_id)?, caller.principal(), command).await?;
        }
        Ok(MoveVmResponse::default())
    }

    pub(super) async fn move_vm(
        &self,
        caller: &Caller,
        request: MoveVmRequest,
        kind: fn(MoveRequest) -> OperationRequest,
    ) -> Result<MoveVmResponse, Status> {
        let vm = vm_id(&request.vm)?;
        let live = request.live;
        caller.audit_unless(request.dry_run);
        caller.describe("vm move", &request.node);
        caller.require_on(&vm, TenantRole::Operator)?;
        self.linearize().await?;
        let chosen = self.state.read(|state| {
            if !request.node.is_empty() {
                return Ok(MoveRequest { to: find_node(state, &request.node)?, live, is_drain: false });
            }
            let chosen = moves::choose_for(state, &mut Planner::of(state), &vm, live, kind);
            match (chosen, state.data.operations.get(&vm)) {
                // `apply` decides, so that a repeated request gets the move that it has begun.
                (Err(NoTarget::Rejected(Rejection::Data(DataRejection::Busy { .. }))), Some(open)) => {
                    let to = open.as_move().map_or_default(|moved| moved.to);
                    Ok(MoveRequest { to, live, is_drain: false })
                }
                (chosen, _) => chosen.map_err(no_target),
            }
        })?;
        let plan = self.state.read(|state| {
            let operation = state.plan_operation(&vm, &kind(chosen))?;
            let why_not_live = operation.node.and_then(|from| state.live_obstacle(&vm, from, chosen.to));
            Ok::<_, Rejection>(MoveVmResponse {
                operation: Some(preview(state, &operation)),
                why_not_live: why_not_live.unwrap_or_default(),
                size_mib: operation.size_mib(),
            })
        });
        if request.dry_run {
            return plan.map_err(refused);
        }
        let begun = self.begin(caller, &request.request_id, &vm, kind(chosen)).await?;
        Ok(MoveVmResponse { operation: Some(begun), ..plan.unwrap_or_default() })
    }

    pub(super) async fn move_volumes(
        &self,
        caller: &Caller,
        request: MoveVolumesRequest,
    ) -> Result<MoveVolumesResponse, Status> {
        caller.audit_unless(request.dry_run);
        self.linearize().await?;
        let node = self.state.read(|state| find_node(state, &request.node))?;
        caller.audit_object(self.state.read(|state| state.name_of(node)));
        if !request.dry_run {
            let max_parallel = request.max_parallel;
            let within_ms = request.deadline_in_ms;
            let command =
                Command::Fence(FenceCommand::Drain { node, max_parallel, within_ms, moves_volumes: true });
            self.ask_for(self.request_id(&request.request_id)?, caller.principal(), command).await?;
        }
        let now = self.clock.wall();
        Ok(self.state.read(|state| remaining(state, node, now)))
    }
}

fn remaining(state: &ClusterState, node: NodeId, now: UnixMillis) -> MoveVolumesResponse {
    let draining = state.nodes.get(&node).is_some_and(|host| host.moves_volumes);
    let plan = if draining { drain::plan(state, now) } else { DrainPlan::default() };
    let mut planner = Planner::of(state);
    let on_the_way = drain::on_the_way(state, node);
    let residents = volumes::residents(state, node);
    let mut vms = Vec::new();
    for id in residents.iter().copied().chain(on_the_way.iter().filter(|id| !residents.contains(id))) {
        let mut entry = RemainingVm { vm: id.to_string(), ..RemainingVm::default() };
        let open = state.data.operations.get(id).map(|open| operation_view(state, open));
        match (open.filter(|open| open.kind() == v1::OperationKind::Move), plan.staying.get(id)) {
            (Some(open), _) if open.to_node == state.name_of(node) => {
                "it is still arriving".clone_into(&mut entry.reason);
            }
            (Some(open), _) => entry.operation = Some(open),
            (None, _) if !residents.contains(id) => {
                "it has left, but is not healthy yet".clone_into(&mut entry.reason);
                entry.blocked = state.vms.get(id).is_some_and(|vm| vm.failure().is_some());
            }
            (None, Some(blocker))
                if !matches!(blocker, DrainBlocker::Moving | DrainBlocker::Retry { .. }) =>
            {
                (entry.reason, entry.blocked) = (blocker.to_string(), blocker.is_lasting());
            }
            (None, _) => {
                let chosen = volumes::request(state, &mut planner, id, node);
                match chosen.unwrap_or_else(|| moves::choose(state, &mut planner, id, Some(false))) {
                    Ok(chosen) => {
                        entry.operation = planned(state, id, chosen).ok().map(|next| preview(state, &next));
                    }
                    Err(error) => entry.reason = error.to_string(),
                }
            }
        }
        vms.push(entry);
    }
    MoveVolumesResponse { draining, vms }
}
