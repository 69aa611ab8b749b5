//! Converts the core's statuses to those of the API.

use blixard_core::problems::{Problem, Severity, Subject};
use blixard_core::status::deployment::DeploymentStatus;
use blixard_core::status::gitops::GitopsStatus;
use blixard_core::status::vm::VmStatus;

use crate::v1;

macro_rules! same_variants {
    ($name:ident: $($variant:ident)*) => {
        impl From<$name> for v1::$name {
            fn from(value: $name) -> Self {
                match value {
                    $($name::$variant => Self::$variant,)*
                }
            }
        }
    };
}

same_variants!(VmStatus:
    Pending Fetching Starting Running Healthy Unhealthy Paused Stopping Stopped Succeeded Failed Deleting
);
same_variants!(GitopsStatus:
    Waiting Building Deploying AwaitingPromotion Deployed BuildFailed Failed Reverted Aborted Superseded
    Refused FetchFailed Paused
);
same_variants!(DeploymentStatus:
    Running Paused AwaitingPromotion Reverting Succeeded Failed Reverted Aborted Superseded
);
same_variants!(Severity: Warning Critical);

impl From<Problem> for v1::Problem {
    fn from(problem: Problem) -> Self {
        let subject = match problem.subject {
            Subject::Cluster => None,
            Subject::Node(name) => Some(v1::problem::Subject::Node(name)),
            Subject::Vm(vm) => Some(v1::problem::Subject::Vm(vm.to_string())),
            Subject::Deployment(number) => Some(v1::problem::Subject::Deployment(number)),
        };
        Self {
            severity: v1::Severity::from(problem.severity).into(),
            subject,
            summary: problem.summary,
            command: problem.command,
        }
    }
}
