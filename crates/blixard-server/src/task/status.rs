//! Statuses and hints for rejected commands for tasks.

use blixard_api::hint::with_hint;
use blixard_core::model::rejection::TaskRejection;
use tonic::Status;

pub(crate) fn rejection(rejection: &TaskRejection) -> Status {
    let hint = match rejection {
        TaskRejection::Unsupported => "upgrade every server first".to_owned(),
        TaskRejection::NotATask { .. } => "deploy it with `blixard.vm.task = true`".to_owned(),
        TaskRejection::Stopped { vm } => format!("`blixard vm start {vm}` runs it and resumes its schedule"),
        TaskRejection::NoArguments { .. } => "deploy it with `blixard.vm.arguments = [ ]`".to_owned(),
        TaskRejection::InvalidArguments { .. } => {
            let hint = "pass larger or binary input in a secret or on a volume";
            return with_hint(Status::invalid_argument(rejection.to_string()), hint);
        }
        TaskRejection::InProgress { vm } => {
            format!("run `blixard task wait {vm}` or `blixard task cancel {vm}`")
        }
        TaskRejection::NotInProgress { vm } | TaskRejection::NotDue { vm } => {
            format!("run `blixard task list {vm}` to see its recent runs")
        }
    };
    with_hint(Status::failed_precondition(rejection.to_string()), &hint)
}
