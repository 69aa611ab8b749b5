//! Rehearsals: they build a flake, and boot each changed VM on a copy of its data, one after the other.

use blixard_proto::v1::OperationStatus;
use blixard_proto::v1::deploy_event::{Event, Finished};
use blixard_types::{DeploymentId, OperationId};
use tonic::Status;

use super::events::{Call, emit};
use crate::deploy::Resolved;
use crate::roots::BuildsInFlight;
use crate::service::data::CancelOnDrop;

impl Call {
    pub(super) async fn rehearse(&self, resolved: &Resolved, tasks: &BuildsInFlight) -> Result<(), Status> {
        let Self { server, caller, events } = self;
        let failed = |error| crate::deploy::to_status(&error, caller);
        // The GC roots of the build are removed when `built` is dropped, and no generation keeps them.
        let deployment = DeploymentId(server.entropy.id());
        let built = resolved.build(deployment).await.map_err(failed)?;
        let mut good = true;
        for definition in resolved.rehearsed_vms(&built).await.map_err(failed)? {
            let outcome = resolved.rehearse(deployment, &built, definition).await.map_err(failed)?;
            let mut operation = server.begun(caller, &definition.vm, &outcome)?;
            let guard = CancelOnDrop {
                server: server.clone(),
                tasks: tasks.clone(),
                operation: OperationId(operation.id),
            };
            while operation.ended_at_ms.is_none() {
                emit(events, Event::Rehearsal(operation)).await;
                operation = server.next_progress(caller, guard.operation, |_| false).await?;
            }
            good &= operation.status() == OperationStatus::Succeeded;
            emit(events, Event::Rehearsal(operation)).await;
        }
        emit(events, Event::Finished(Finished { good })).await;
        Ok(())
    }
}
