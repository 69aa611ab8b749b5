//! A problem of the cluster.

use std::time::Duration;

use blixard_api::v1;
use blixard_api::v1::problem::Subject;
use blixard_api::view::{group_problems, one_line, problem_subject};
use serde::Serialize;

use crate::connect::Channel;
use crate::session::call;

/// The problems only add to a command's result, so they must not delay it much.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(3);

/// The hosts' network problems. Unless `shows_all`, equal ones of a large cluster are one, which counts the others.
pub(crate) async fn of_networks(channel: &Channel, shows_all: bool) -> Vec<Problem> {
    let mut client = channel.monitoring();
    let health = client.health(call(v1::ClusterHealthRequest { all_problems: true }));
    let Ok(Ok(health)) = tokio::time::timeout(OPTIONAL_TIMEOUT, health).await else { return Vec::new() };
    let mut problems = health.into_inner().problems;
    problems.retain(|problem| problem.kind == "network" && !matches!(problem.subject, Some(Subject::Vm(_))));
    let mut listed = Vec::new();
    for group in group_problems(problems, shows_all) {
        let others = group.others_text(problem_subject);
        let mut problem = Problem::from(group.first);
        problem.summary.extend(others.map(|others| format!(" ({others})")));
        listed.push(problem);
    }
    listed
}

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
        let severity = blixard_api::view::severity(problem.severity());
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
