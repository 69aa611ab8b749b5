//! Gives an operation that lacks space another chance, with a new measurement of the disks.

use blixard_api::v1::{MoveVmRequest, MoveVmResponse};
use blixard_core::model::command::OperationRequest;
use blixard_core::model::rejection::{DataRejection, Rejection};
use blixard_model::VmId;
use tonic::{Code, Status};

use super::DataApi;
use crate::{Caller, capacity};

impl DataApi {
    /// If the host cannot be asked, the refusal stands.
    pub(super) async fn refresh_capacity(&self, vm: &VmId, request: &OperationRequest) {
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
    pub(super) async fn move_vm(
        &self,
        caller: &Caller,
        request: MoveVmRequest,
    ) -> Result<MoveVmResponse, Status> {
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
