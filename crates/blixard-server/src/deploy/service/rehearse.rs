//! Rehearsals: they build a flake, and boot each changed VM on a copy of its data, one after the other.

use std::time::Duration;

use blixard_api::v1::deploy_event::{Event, Finished};
use blixard_api::v1::{LogLine, LogsRequest, OperationStatus};
use blixard_convert::operation_view;
use blixard_core::model::ClusterState;
use blixard_core::vm::state::exit::{CONSOLE_TAIL, split_console};
use blixard_model::{DeploymentId, NodeId, OperationId, TenantName, VmId};
use futures_util::TryStreamExt;
use tonic::Status;

use super::events::{Call, emit, emit_messages};
use crate::Caller;
use crate::data::service::{CancelOnDrop, begun, next_progress};
use crate::deploy::Resolved;
use crate::roots::BuildsInFlight;

const CONSOLE_LINES: u32 = 20;
const LINE_MAX: usize = 200;
const CONSOLE_TIMEOUT: Duration = Duration::from_secs(10);

impl Call {
    pub(super) async fn rehearse(&self, resolved: &Resolved, tasks: &BuildsInFlight) -> Result<(), Status> {
        let Self { server, caller, events } = self;
        let failed = |error| crate::deploy::to_status(&error, caller);
        // The GC roots of the build are removed when `built` is dropped, and no generation keeps them.
        let deployment = DeploymentId(server.entropy.id());
        let built = resolved.build(deployment).await.map_err(failed)?;
        emit_messages(events, built.flake.warnings.iter().map(ToString::to_string).collect()).await;
        let mut good = true;
        for definition in resolved.rehearsed_vms(&built).await.map_err(failed)? {
            let outcome = resolved.rehearse(deployment, &built, definition).await.map_err(failed)?;
            let mut operation = begun(server, caller, &definition.vm, &outcome)?;
            let id = OperationId(operation.id);
            let _guard = CancelOnDrop { server: server.clone(), tasks: tasks.clone(), operation: Some(id) };
            let mut placed = None;
            while operation.ended_at_ms.is_none() {
                placed = placed.or_else(|| server.state.read(|state| temporary_vm(state, id)));
                emit(events, Event::Rehearsal(operation)).await;
                operation = next_progress(server, caller, id, |_| false).await?;
            }
            let tenant = definition.vm.tenant();
            if let Some(reason) = server.state.read(|state| stored_reason(state, caller, tenant, id)) {
                operation.reason = server.with_console(resolved.hosts.as_ref(), tenant, reason).await;
            }
            // A host attaches the console only to an exit, and `blixard logs` no longer finds the VM.
            if operation.status() == OperationStatus::Failed
                && split_console(&operation.reason).1.is_none()
                && let Some((vm, host)) = placed
                && let Ok(Some(tail)) =
                    tokio::time::timeout(CONSOLE_TIMEOUT, console_tail(resolved, &vm, host)).await
            {
                operation.reason = format!("{}{CONSOLE_TAIL}{tail}", operation.reason);
            }
            good &= operation.status() == OperationStatus::Succeeded;
            emit(events, Event::Rehearsal(operation)).await;
        }
        emit(events, Event::Finished(Finished { good })).await;
        Ok(())
    }
}

fn stored_reason(
    state: &ClusterState,
    caller: &Caller,
    tenant: &TenantName,
    id: OperationId,
) -> Option<String> {
    let view = operation_view(state, state.data.operation(id)?);
    Some(caller.redact_with_excerpt(state, tenant, &view.reason))
}

fn temporary_vm(state: &ClusterState, operation: OperationId) -> Option<(VmId, NodeId)> {
    let id = state.data.operation(operation)?.clone_vm()?;
    Some((id.clone(), state.vms.get(id)?.run.host()?))
}

async fn console_tail(resolved: &Resolved, vm: &VmId, host: NodeId) -> Option<String> {
    let request = LogsRequest { vm: vm.to_string(), tail: Some(CONSOLE_LINES), ..LogsRequest::default() };
    let lines = resolved.hosts.of(host).await.ok()?.lines(request).await.ok()?;
    let lines: Vec<LogLine> = lines.into_inner().try_collect().await.ok()?;
    let texts = lines.iter().map(|line| line.text.trim_end()).filter(|text| !text.is_empty());
    let texts: Vec<String> = texts.map(|text| text.chars().take(LINE_MAX).collect()).collect();
    (!texts.is_empty()).then(|| texts.join("\n"))
}
