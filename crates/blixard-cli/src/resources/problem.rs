//! A problem of the cluster.

use blixard_api::v1;
use blixard_api::v1::problem::Subject;
use blixard_view::one_line;
use serde::Serialize;

#[derive(Debug, Serialize, Default)]
pub(crate) struct Problem {
    pub(crate) severity: &'static str,
    node: Option<String>,
    vm: Option<String>,
    deployment: Option<u64>,
    summary: String,
    pub(crate) command: String,
}

impl From<v1::Problem> for Problem {
    fn from(problem: v1::Problem) -> Self {
        let severity = blixard_view::severity(problem.severity());
        let base = Self { severity, summary: problem.summary, command: problem.command, ..Self::default() };
        match problem.subject {
            Some(Subject::Node(node)) => Self { node: Some(node), ..base },
            Some(Subject::Vm(vm)) => Self { vm: Some(vm), ..base },
            Some(Subject::Deployment(number)) => Self { deployment: Some(number), ..base },
            None => base,
        }
    }
}

impl Problem {
    /// The subject and the summary, on one line.
    pub(crate) fn text(&self) -> String {
        let deployment = self.deployment.map(|number| format!("deployment {number}"));
        let subject = self.node.as_deref().or(self.vm.as_deref()).or(deployment.as_deref());
        one_line(&format!("{} {}", subject.unwrap_or_default(), self.summary))
    }
}
