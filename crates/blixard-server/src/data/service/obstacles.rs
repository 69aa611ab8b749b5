//! Why a snapshot or a backup of a VM would fail now. Clients use it to offer only the actions that would work.

use blixard_core::data::state::CopySource;
use blixard_core::deploy::live_copies::lacks_socket;
use blixard_core::model::ClusterState;
use blixard_core::model::command::OperationRequest;
use blixard_core::model::rejection::{DataRejection, Rejection};
use blixard_core::ports::copies::CopyError;
use blixard_model::VmId;

use super::repository::repository_of;

pub(crate) fn of_snapshot(state: &ClusterState, vm: &VmId) -> Option<String> {
    of_request(state, vm, &OperationRequest::Snapshot { name: None })
}

pub(crate) fn of_backup(state: &ClusterState, vm: &VmId) -> Option<String> {
    match repository_of(state, vm, "") {
        Ok(repository) => of_request(state, vm, &OperationRequest::Backup { repository, initializes: false }),
        Err(refusal) => Some(refusal.message().to_owned()),
    }
}

fn of_request(state: &ClusterState, vm: &VmId, request: &OperationRequest) -> Option<String> {
    let operation = match state.plan_operation(vm, request) {
        Ok(operation) => operation,
        // The request itself measures the disk again.
        Err(Rejection::Data(DataRejection::NoSpace { .. })) => return None,
        Err(rejection) => return Some(rejection.to_string()),
    };
    let spec = state.target_spec(state.vms.get(vm)?)?;
    let is_live = matches!(operation.source, CopySource::Running { .. });
    (is_live && lacks_socket(spec)).then(|| CopyError::NoSocket.to_string())
}
