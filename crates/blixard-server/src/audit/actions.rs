//! The names of calls whose meaning depends on their request.

use blixard_api::v1::guest_open::Operation;
use blixard_api::v1::{Admission, GuestOpen, SetAdmissionRequest, SetDesiredRequest};

/// The name of a `SetAdmission` call in the audit log.
pub(crate) fn admission_action(request: &SetAdmissionRequest) -> &'static str {
    match request.admission() {
        Admission::Open => "node uncordon",
        Admission::Draining => "node drain",
        Admission::Cordoned | Admission::Unspecified => "node cordon",
    }
}

/// The name of a `SetDesired` call in the audit log.
pub(crate) fn desired_action(request: &SetDesiredRequest) -> &'static str {
    if request.desired() == blixard_api::v1::Desired::Running { "vm start" } else { "vm stop" }
}

/// The action and the detail of a session in the audit log. A command's arguments are left out, because they may be
/// secret.
pub(crate) fn session_action(open: &GuestOpen) -> (&'static str, String) {
    match &open.operation {
        Some(Operation::Exec(exec)) => ("vm exec", exec.argv.first().cloned().unwrap_or_default()),
        Some(Operation::Dial(port)) => ("vm forward", format!("port {port}")),
        Some(Operation::Download(path)) => ("vm cp", format!("from {path}")),
        Some(Operation::Upload(upload)) => ("vm cp", format!("to {}", upload.path)),
        Some(Operation::Console(_)) => ("vm console", String::new()),
        None => ("vm session", String::new()),
    }
}
