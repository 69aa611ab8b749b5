//! `OperationService`, and what the services for snapshots, backups and exports share.

mod backup;
mod backup_secrets;
mod export;
mod files;
mod moves;
pub(crate) mod obstacles;
mod peer;
mod repository;
mod snapshot;
mod volume;

use std::sync::Arc;

use blixard_api::v1::operation_service_server::OperationService;
use blixard_api::v1::{
    self, CancelOperationRequest, GetOperationRequest, ListOperationsRequest, ListOperationsResponse,
};
use blixard_convert::operation_view;
use blixard_core::access::state::TenantRole;
use blixard_core::data::state::{CopySource, Operation, OperationKind};
use blixard_core::model::ClusterState;
use blixard_core::model::command::{Command, CopyRequest, DataCommand, OperationRequest, Outcome};
use blixard_core::model::rejection::{DataRejection, Rejection};
use blixard_model::{OperationId, VmId};
use tonic::{Code, Request, Response, Status};

use crate::hosts::ConsoleAccess;
use crate::roots::BuildsInFlight;
use crate::service::{Reply, parse_optional};
use crate::status::refused;
use crate::{Caller, Server, capacity};

/// How often a stream reports an operation's progress, in milliseconds.
const PROGRESS_INTERVAL_MS: u64 = 500;

#[derive(Clone)]
pub struct DataApi {
    pub(crate) server: Server,
    pub(crate) hosts: Arc<dyn ConsoleAccess>,
    /// Runs the tasks that outlive a call.
    pub(crate) tasks: BuildsInFlight,
}

fn view(state: &ClusterState, caller: &Caller, operation: &Operation) -> v1::Operation {
    let view = operation_view(state, operation);
    v1::Operation { reason: caller.redact_reason(state, operation.vm.tenant(), &view.reason), ..view }
}

/// The error does not reveal the tenant of another user's operation.
fn find<'a>(state: &'a ClusterState, caller: &Caller, id: OperationId) -> Result<&'a Operation, Status> {
    let found =
        state.data.operation(id).ok_or_else(|| refused(DataRejection::UnknownOperation { operation: id }))?;
    if caller.has_role_in(found.vm.tenant()) {
        Ok(found)
    } else {
        Err(Status::permission_denied(format!("operation {id} belongs to another tenant")))
    }
}

impl Server {
    fn operation(&self, caller: &Caller, id: OperationId) -> Result<v1::Operation, Status> {
        self.state.read(|state| Ok(view(state, caller, find(state, caller, id)?)))
    }

    async fn begin(
        &self,
        caller: &Caller,
        id: &[u8],
        vm: &VmId,
        request: OperationRequest,
    ) -> Result<v1::Operation, Status> {
        let command = Command::Data(DataCommand::Begin { vm: vm.clone(), request });
        let outcome = self.ask_for(self.request_id(id)?, caller.principal(), command).await?;
        begun(self, caller, vm, &outcome)
    }
}

/// The operation of a `Begun` outcome. A reused request ID returns the outcome of another call.
pub(crate) fn begun(
    server: &Server,
    caller: &Caller,
    vm: &VmId,
    outcome: &Outcome,
) -> Result<v1::Operation, Status> {
    caller.committed();
    let operation = match outcome {
        Outcome::Begun { operation, .. } => server.operation(caller, *operation).ok(),
        _ => None,
    };
    let operation = operation.filter(|operation| operation.vm == vm.to_string());
    operation.ok_or_else(|| Status::invalid_argument("the request ID was already used by another call"))
}

/// Returns an operation once it has ended or `arrived` is true of it, or else when its progress is due.
pub(crate) async fn next_progress(
    server: &Server,
    caller: &Caller,
    id: OperationId,
    arrived: impl Fn(&Operation) -> bool,
) -> Result<v1::Operation, Status> {
    let is_over = |state: &ClusterState| {
        state.data.operation(id).is_none_or(|found| found.end.is_some() || arrived(found))
    };
    server.wait(PROGRESS_INTERVAL_MS, is_over).await?;
    server.operation(caller, id)
}

impl DataApi {
    async fn begin(
        &self,
        caller: &Caller,
        id: &[u8],
        vm: &VmId,
        request: OperationRequest,
    ) -> Result<v1::Operation, Status> {
        self.refresh_capacity(vm, &request).await;
        self.server.begin(caller, id, vm, request).await
    }

    /// Describes a restore, and begins it unless this is a dry run.
    async fn begin_restore(
        &self,
        caller: &Caller,
        id: &[u8],
        vm: &VmId,
        request: OperationRequest,
        is_dry_run: bool,
    ) -> Reply<v1::Restore> {
        self.refresh_capacity(vm, &request).await;
        let now = self.server.clock.wall();
        let planned = self.server.state.read(|state| {
            let operation = state.plan_operation(vm, &request)?;
            let taken = match &operation.source {
                CopySource::Snapshot { name } => state.known_snapshot(vm, name)?.taken,
                CopySource::Backup(backup) => backup.taken,
                CopySource::Running { .. } | CopySource::Stopped | CopySource::Export(_) => match &request {
                    OperationRequest::Copy(CopyRequest { from, snapshot: Some(name), .. }) => {
                        state.known_snapshot(from, name)?.taken
                    }
                    _ => now,
                },
            };
            let mut hosts = state.volumes_of(vm).filter_map(|(_, volume)| volume.stored_on());
            let elsewhere = hosts.find(|node| Some(*node) != operation.node);
            Ok::<_, Rejection>(v1::Restore {
                taken_at_ms: taken.0,
                age_ms: now.since(taken),
                replaced_volumes: state.replaced_images(&operation).keys().map(ToString::to_string).collect(),
                abandoned_on: elsewhere.map_or_default(|node| state.name_of(node)),
                deployed: state.vms.contains_key(vm),
                restarts: state.vms.get(vm).is_some_and(|vm| vm.run.host().is_some()),
                generation: match operation.kind {
                    OperationKind::Restore { generation, .. } => generation.map(|number| number.0),
                    _ => None,
                },
                operation: Some(v1::Operation { id: 0, ..operation_view(state, &operation) }),
            })
        });
        if is_dry_run {
            return planned.map(Response::new).map_err(refused);
        }
        // `apply` decides, so that a repeated request gets the operation that it has begun.
        let operation = Some(self.server.begin(caller, id, vm, request).await?);
        Ok(Response::new(v1::Restore { operation, ..planned.unwrap_or_default() }))
    }

    /// Measures the disks again for an operation that lacks space. If the host cannot be asked, the refusal stands.
    async fn refresh_capacity(&self, vm: &VmId, request: &OperationRequest) {
        let nodes = self.server.state.read(|state| match (state.plan_operation(vm, request), request) {
            (Err(Rejection::Data(DataRejection::NoSpace { node, .. })), _) => {
                state.node_by_name(&node).map(|(id, _)| id).into_iter().collect()
            }
            // Its copy of the VM needs a host too.
            (Err(_), OperationRequest::Verify(_)) => capacity::hosts_without_room(state, u64::MAX),
            _ => Vec::new(),
        });
        capacity::measure(&self.server, self.hosts.as_ref(), nodes).await;
    }

    /// A refusal does not say which hosts lack space, so all are measured. Previews, which the dashboard repeats, are not.
    async fn move_vm(
        &self,
        caller: &Caller,
        request: v1::MoveVmRequest,
    ) -> Result<v1::MoveVmResponse, Status> {
        let attempt = || self.server.move_vm(caller, request.clone(), OperationRequest::Move);
        let result = attempt().await;
        let is_refused =
            |status: &Status| matches!(status.code(), Code::FailedPrecondition | Code::ResourceExhausted);
        if request.dry_run || !result.as_ref().is_err_and(is_refused) {
            return result;
        }
        let nodes = self.server.state.read(|state| capacity::hosts_without_room(state, u64::MAX));
        if capacity::measure(&self.server, self.hosts.as_ref(), nodes).await {
            attempt().await
        } else {
            result
        }
    }
}

/// Cancels an operation that is useless without its caller, when the call is dropped.
pub(crate) struct CancelOnDrop {
    pub(crate) server: Server,
    pub(crate) tasks: BuildsInFlight,
    /// `None` once the operation may outlive the call.
    pub(crate) operation: Option<OperationId>,
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        let Some(operation) = self.operation else { return };
        let server = self.server.clone();
        if server.state.read(|state| state.data.operation(operation).is_some_and(|open| open.end.is_none())) {
            let command = Command::Data(DataCommand::Cancel { operation, failure: None });
            // It is rejected if the operation is about to end anyway.
            drop(self.tasks.run_detached(async move { drop(server.proposer().submit(command).await) }));
        }
    }
}

#[tonic::async_trait]
impl OperationService for DataApi {
    async fn list(&self, request: Request<ListOperationsRequest>) -> Reply<ListOperationsResponse> {
        let (request, caller) = self.server.called(request)?;
        let vm = parse_optional::<VmId>(&request.vm)?;
        self.server.linearize_unless(request.stale).await?;
        let operations = self.server.state.read(|state| {
            let is_listed = |found: &&Operation| {
                caller.has_role_in(found.vm.tenant()) && vm.as_ref().is_none_or(|vm| *vm == found.vm)
            };
            state.data.all_operations().filter(is_listed).map(|found| view(state, &caller, found)).collect()
        });
        Ok(Response::new(ListOperationsResponse { operations }))
    }

    async fn get(&self, request: Request<GetOperationRequest>) -> Reply<v1::Operation> {
        let (request, caller) = self.server.called(request)?;
        let id = OperationId(request.id);
        self.server.linearize().await?;
        self.server.operation(&caller, id)?;
        let has_ended =
            |state: &ClusterState| state.data.operation(id).is_none_or(|found| found.end.is_some());
        self.server.wait(request.wait_ms, has_ended).await?;
        self.server.operation(&caller, id).map(Response::new)
    }

    async fn r#move(&self, request: Request<v1::MoveVmRequest>) -> Reply<v1::MoveVmResponse> {
        let (request, caller) = self.server.called(request)?;
        let moved = if request.leave_shares {
            self.server.move_without_shares(&caller, request).await
        } else {
            self.move_vm(&caller, request).await
        };
        moved.map(Response::new)
    }

    async fn move_volumes(&self, request: Request<v1::MoveVolumesRequest>) -> Reply<v1::MoveVolumesResponse> {
        let (request, caller) = self.server.called(request)?;
        self.server.move_volumes(&caller, request).await.map(Response::new)
    }

    async fn cancel(&self, request: Request<CancelOperationRequest>) -> Reply<v1::Operation> {
        let (request, caller) = self.server.called(request)?;
        let server = &self.server;
        let operation = OperationId(request.id);
        server.linearize().await?;
        // Cancelling a step of an update reverts the update, and cancelling a committed restore replaces data.
        let (vm, changes_vm) = server.state.read(|state| {
            find(state, &caller, operation)
                .map(|found| (found.vm.clone(), found.is_trial || state.is_stuck(found)))
        })?;
        caller.describe("operation cancel", &format!("operation {operation}"));
        caller.require_on(&vm, if changes_vm { TenantRole::Deployer } else { TenantRole::Operator })?;
        let command = Command::Data(DataCommand::Cancel { operation, failure: None });
        server.ask_for(server.request_id(&request.request_id)?, caller.principal(), command).await?;
        server.operation(&caller, operation).map(Response::new)
    }
}
