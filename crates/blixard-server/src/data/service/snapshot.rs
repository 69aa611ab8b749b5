//! `SnapshotService`: create, list, delete, restore.

use blixard_api::hint::with_hint;
use blixard_api::v1::restore_snapshot_request::Source;
use blixard_api::v1::snapshot_service_server::SnapshotService;
use blixard_api::v1::{
    CreateSnapshotRequest, DeleteSnapshotRequest, DeleteSnapshotResponse, ListSnapshotsRequest,
    ListSnapshotsResponse, Operation, Restore, RestoreSnapshotRequest,
};
use blixard_convert::{snapshot_view, vm_id};
use blixard_core::access::state::TenantRole;
use blixard_core::deploy::generated_secrets;
use blixard_core::model::ClusterState;
use blixard_core::model::command::{Command, DataCommand, OperationRequest};
use blixard_model::{GenerationNumber, SnapshotName, VmId};
use tonic::{Request, Response, Status};

use super::{DataApi, refused};
use crate::service::{Reply, parse_optional};
use crate::status;

fn snapshot_name(text: &str) -> Result<SnapshotName, Status> {
    parse_optional(text)?.ok_or_else(|| Status::invalid_argument("the name of a snapshot is required"))
}

#[tonic::async_trait]
impl SnapshotService for DataApi {
    async fn create(&self, request: Request<CreateSnapshotRequest>) -> Reply<Operation> {
        let (request, caller) = self.server.called(request)?;
        let vm = vm_id(&request.vm)?;
        let name = parse_optional(&request.name)?;
        caller.describe("snapshot create", &request.name);
        caller.require_on(&vm, TenantRole::Operator)?;
        let snapshot = OperationRequest::Snapshot { name };
        self.begin(&caller, &request.request_id, &vm, snapshot).await.map(Response::new)
    }

    async fn list(&self, request: Request<ListSnapshotsRequest>) -> Reply<ListSnapshotsResponse> {
        let (request, caller) = self.server.called(request)?;
        let only = parse_optional::<VmId>(&request.vm)?;
        if let Some(vm) = &only {
            caller.require_on(vm, TenantRole::Viewer)?;
        }
        self.server.linearize_unless(request.stale).await?;
        let snapshots = self.server.state.read(|state| {
            let is_listed =
                |vm: &VmId| caller.has_role_in(vm.tenant()) && only.as_ref().is_none_or(|only| only == vm);
            let vms = state.data.snapshots.iter().filter(|(vm, _)| is_listed(vm));
            let mut all: Vec<_> =
                vms.flat_map(|(vm, all)| all.iter().map(move |(name, found)| (vm, name, found))).collect();
            all.sort_by_key(|(vm, _, found)| (*vm, found.operation));
            all.into_iter().map(|(vm, name, found)| snapshot_view(state, vm, name, found)).collect()
        });
        Ok(Response::new(ListSnapshotsResponse { snapshots }))
    }

    async fn delete(&self, request: Request<DeleteSnapshotRequest>) -> Reply<DeleteSnapshotResponse> {
        let (request, caller) = self.server.called(request)?;
        let server = &self.server;
        let vm = vm_id(&request.vm)?;
        let name = snapshot_name(&request.name)?;
        caller.describe("snapshot delete", name.as_str());
        caller.require_on(&vm, TenantRole::Deployer)?;
        server.linearize().await?;
        let loss = server.state.read(|state| blixard_core::last_copy::of_snapshot(state, &vm, &name));
        crate::status::check_loss(loss, request.confirm)?;
        let command = Command::Data(DataCommand::DeleteSnapshot { vm: vm.clone(), name: name.clone() });
        server.ask_for(server.request_id(&request.request_id)?, caller.principal(), command).await?;
        caller.committed();
        let host = |state: &ClusterState| {
            let found = state.data.snapshots.get(&vm)?.get(&name).filter(|found| found.deleting)?;
            Some(state.name_of(found.node))
        };
        server.wait(request.wait_ms, |state| host(state).is_none()).await?;
        let node = server.state.read(host);
        Ok(Response::new(DeleteSnapshotResponse { gone: node.is_none(), node: node.unwrap_or_default() }))
    }

    async fn restore(&self, request: Request<RestoreSnapshotRequest>) -> Reply<Restore> {
        let (request, caller) = self.server.called(request)?;
        let server = &self.server;
        let vm = vm_id(&request.vm)?;
        let source = request.source.unwrap_or(Source::Snapshot(String::new()));
        caller.audit_unless(request.dry_run);
        match &source {
            Source::Snapshot(name) => caller.describe("snapshot restore", snapshot_name(name)?.as_str()),
            Source::Rollback(_) => caller.describe("vm rollback", "with data"),
        }
        caller.require_on(&vm, TenantRole::Deployer)?;
        server.linearize().await?;
        let (name, generation) = match source {
            Source::Snapshot(name) => (snapshot_name(&name)?, None),
            Source::Rollback(rollback) => {
                let found = server.state.read(|state| {
                    state.snapshot_for_rollback(&vm, rollback.generation.map(GenerationNumber))
                });
                found.map(|(name, generation)| (name, Some(generation))).map_err(refused)?
            }
        };
        let taken_at_ms = server.state.read(|state| Some(state.data.snapshot(&vm, &name)?.taken.0));
        if request.shown_taken_at_ms.zip(taken_at_ms).is_some_and(|(shown, taken)| shown != taken) {
            let replaced =
                Status::aborted(format!("snapshot {name} of {vm} has been replaced since the preview"));
            return Err(with_hint(replaced, "nothing was changed; review the restore again"));
        }
        let usable = server.state.read(|state| generated_secrets::check_snapshot(state, &vm, &name));
        usable.map_err(status::refused)?;
        let restore = OperationRequest::RestoreSnapshot { name, generation };
        self.begin_restore(&caller, &request.request_id, &vm, restore, request.dry_run).await
    }
}
