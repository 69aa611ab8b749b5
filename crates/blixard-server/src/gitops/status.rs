//! Statuses and hints for rejected commands for Git repositories.

use blixard_api::hint::with_hint;
use blixard_core::model::rejection::GitopsRejection as Refused;
use tonic::Status;

pub(crate) fn rejection(rejection: &Refused) -> Status {
    let text = rejection.to_string();
    match rejection {
        Refused::Unsupported => with_hint(Status::failed_precondition(text), "upgrade every server first"),
        Refused::Unknown { .. } => {
            with_hint(Status::not_found(text), "run `blixard gitops list` to see the repositories")
        }
        Refused::NotDeployer { .. } => {
            with_hint(Status::permission_denied(text), "run `blixard whoami` to see your roles")
        }
        Refused::Paused { name } => {
            with_hint(Status::failed_precondition(text), &format!("run `blixard gitops resume {name}` first"))
        }
        Refused::Outdated { .. } => Status::aborted(text),
    }
}
