//! A problem of the cluster.

use std::time::Duration;

use blixard_api::v1;
use blixard_api::v1::problem::Subject;
use blixard_model::alike;
use blixard_view::one_line;
use serde::Serialize;

use crate::connect::Channel;
use crate::session::call;

/// The problems only add to a command's result, so they must not delay it much.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(3);

/// One line for each of the hosts' network problems. Equal ones of a large cluster share a line.
pub(crate) async fn of_networks(channel: &Channel) -> Vec<String> {
    let mut client = channel.monitoring();
    let health = client.health(call(v1::ClusterHealthRequest { all_problems: true }));
    let Ok(Ok(health)) = tokio::time::timeout(OPTIONAL_TIMEOUT, health).await else { return Vec::new() };
    let problems = health.into_inner().problems.into_iter().filter(|problem| problem.kind == "network");
    let groups = alike::group(problems.map(Problem::from).collect(), false, |problem| {
        alike::pattern(&problem.summary, &[])
    });
    let line = |group: &alike::Alike<Problem>| match group
        .others_text(|problem| problem.node.as_deref().unwrap_or_default())
    {
        Some(others) => format!("{} ({})", group.first.text(), one_line(&others)),
        None => group.first.text(),
    };
    groups.iter().map(line).collect()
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
