//! Converts the core's statuses and other plain enums to those of the API.

use blixard_core::data::state::SnapshotReason;
use blixard_core::deploy::history::GenerationOutcome;
use blixard_core::model::command::VmChange;
use blixard_core::model::{Desired, Role};
use blixard_core::problems::{Problem, Severity, Subject};
use blixard_core::schedule::backups::BackupHealth;
use blixard_core::status::deployment::DeploymentStatus;
use blixard_core::status::gitops::GitopsStatus;
use blixard_core::status::vm::VmStatus;

use crate::v1;

macro_rules! same_variants {
    ($visibility:vis $function:ident, $name:ident: $($variant:ident)*) => {
        /// Returns the API's variant of the same name.
        $visibility fn $function(value: $name) -> v1::$name {
            match value {
                $($name::$variant => v1::$name::$variant,)*
            }
        }
    };
}

same_variants!(pub vm_status_to, VmStatus:
    Pending Fetching Starting Running Healthy Unhealthy Paused Stopping Stopped Succeeded Failed Deleting
);
same_variants!(pub gitops_status_to, GitopsStatus:
    Waiting Building Deploying AwaitingPromotion Deployed BuildFailed Failed Reverted Aborted Superseded
    Refused FetchFailed Paused
);
same_variants!(pub deployment_status_to, DeploymentStatus:
    Running Paused AwaitingPromotion Reverting Succeeded Failed Reverted Aborted Superseded
);
same_variants!(pub severity_to, Severity: Warning Critical);
same_variants!(pub(crate) role_to, Role: Server Host Builder);
same_variants!(pub(crate) desired_to, Desired: Running Stopped);
same_variants!(pub(crate) vm_change_to, VmChange: Added Changed Unchanged);
same_variants!(pub(crate) generation_outcome_to, GenerationOutcome:
    Unproven Healthy Succeeded Failed Reverted
);
same_variants!(pub(crate) snapshot_reason_to, SnapshotReason: Request Restore Update Revert);
same_variants!(pub(crate) backup_health_to, BackupHealth: Waiting Current Failed Overdue Unprotected);

/// Converts a problem.
pub fn problem_view(problem: Problem) -> v1::Problem {
    let subject = match problem.subject {
        Subject::Cluster => None,
        Subject::Node(name) => Some(v1::problem::Subject::Node(name)),
        Subject::Vm(vm) => Some(v1::problem::Subject::Vm(vm.to_string())),
        Subject::Deployment(number) => Some(v1::problem::Subject::Deployment(number)),
    };
    v1::Problem {
        severity: severity_to(problem.severity).into(),
        subject,
        summary: problem.summary,
        command: problem.command,
        kind: problem.topic.kind.name(),
    }
}
