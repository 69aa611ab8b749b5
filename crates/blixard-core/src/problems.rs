//! Derives everything that needs an operator. `status`, the dashboard, notifications and metrics show this one list.
//!
//! docs/manual/troubleshooting.md has an entry for each kind.

mod data;
mod deployments;
mod disks;
mod egress;
mod keys;
mod nodes;
mod outage;
#[cfg(test)]
mod tests;
mod view;
mod vms;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use blixard_model::text::count;
use blixard_model::{TenantName, VmId};

pub use self::outage::stopped_vms;
pub use self::view::{ClusterView, Measurements, NodeMeasurement, Observation, Space, VmRow, is_lost};
use crate::notify::state::Topic;
pub use crate::notify::state::TopicKind as Kind;
use crate::notify::{self, Findings};
use crate::time::UnixMillis;
use crate::vm::state::exit::split_console;

/// A failure stops being a problem after a day, because its flake may never be deployed again.
pub const FAILURE_SHOWN_MS: u64 = 24 * 3_600_000;
/// How long a problem that may pass by itself must last before it is sent.
const LASTING_MS: u64 = 60_000;
/// The same for one that an operator has probably caused on purpose.
const MAINTENANCE_MS: u64 = 15 * 60_000;
/// The subject of a topic that exists once.
const CLUSTER: &str = "cluster";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    Warning,
    Critical,
}

/// The object whose name precedes a summary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    Cluster,
    Node(String),
    Vm(VmId),
    Deployment(u64),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// Problems of one topic share a notification.
    pub topic: Topic,
    pub subject: Subject,
    /// Set if it concerns exactly one tenant.
    pub tenant: Option<TenantName>,
    pub severity: Severity,
    /// It may quote untrusted text, but no console.
    pub summary: String,
    /// The next command. It has only validated names.
    pub command: String,
    episode: String,
    hold_ms: u64,
}

impl Problem {
    fn new(kind: Kind, subject: Subject, summary: impl Into<String>, command: &str) -> Self {
        let (name, tenant) = match &subject {
            Subject::Cluster => (CLUSTER.to_owned(), None),
            Subject::Node(name) => (name.clone(), None),
            Subject::Vm(vm) => (vm.to_string(), Some(vm.tenant().clone())),
            Subject::Deployment(number) => (number.to_string(), None),
        };
        Self {
            topic: Topic { kind, subject: name },
            subject,
            tenant,
            severity: Severity::Warning,
            summary: summary.into(),
            command: format!("blixard {command}"),
            episode: String::new(),
            hold_ms: 0,
        }
    }

    fn of_cluster(kind: Kind, summary: impl Into<String>, command: &str) -> Self {
        Self::new(kind, Subject::Cluster, summary, command)
    }

    fn of_node(kind: Kind, name: &dyn ToString, summary: impl Into<String>, command: &str) -> Self {
        Self::new(kind, Subject::Node(name.to_string()), summary, command)
    }

    fn of_vm(kind: Kind, vm: &VmId, summary: impl Into<String>, command: &str) -> Self {
        Self::new(kind, Subject::Vm(vm.clone()), summary, command)
    }

    fn in_tenant(self, tenant: &TenantName) -> Self {
        Self { tenant: Some(tenant.clone()), ..self }
    }

    fn about(mut self, name: &dyn ToString) -> Self {
        self.topic.subject = name.to_string();
        self
    }

    fn held(self, hold_ms: u64) -> Self {
        Self { hold_ms, ..self }
    }

    fn with(self, severity: Severity) -> Self {
        Self { severity, ..self }
    }

    fn sentence(&self) -> String {
        let summary = &self.summary;
        match (&self.subject, self.topic.kind) {
            (Subject::Cluster, _) => summary.clone(),
            (Subject::Node(name), _) => format!("node {name} {summary}"),
            (Subject::Vm(vm), Kind::Task) => format!("task {vm} {summary}"),
            (Subject::Vm(vm), _) => format!("VM {vm} {summary}"),
            (Subject::Deployment(number), Kind::Deployment) => {
                format!("deployment {number} of {} {summary}", self.topic.subject)
            }
            (Subject::Deployment(number), _) => format!("deployment {number} {summary}"),
        }
    }
}

/// Whether a failure at this time is still a problem. A clock that was a little ahead hides none.
fn is_shown(at: UnixMillis, now: UnixMillis) -> bool {
    at.0.abs_diff(now.0) < FAILURE_SHOWN_MS
}

/// Console lines are left out, because they may hold a guest's secrets.
fn because(summary: &str, reason: &str) -> String {
    match split_console(reason).0 {
        "" => summary.to_owned(),
        reason => format!("{summary}: {reason}"),
    }
}

#[derive(Debug, Default)]
pub struct Problems {
    /// The most severe first. At each severity, likely causes precede their effects.
    pub open: Vec<Problem>,
    /// The topics that are not known to be well, such as a VM that is starting. No recovery is sent for them.
    undecided: Vec<Topic>,
}

/// The problems that the view's caller may see.
pub fn derive(view: &ClusterView<'_>, measured: &Measurements) -> Problems {
    let mut found = Problems::default();
    outage::find(view, measured, &mut found);
    nodes::find(view, &mut found);
    nodes::host_networks(view, measured, &mut found);
    nodes::clocks(view, measured, &mut found);
    keys::find(view, measured, &mut found);
    disks::find(view, measured, &mut found);
    deployments::find(view, &mut found);
    data::find(view, &mut found);
    vms::find(view, &mut found);
    egress::find(view, measured, &mut found);
    found.open.retain(|problem| problem.tenant.as_ref().is_none_or(|tenant| view.is_visible(tenant)));
    for problem in &mut found.open {
        problem.summary = view.redact(&problem.summary);
    }
    found.open.sort_by_key(|problem| Reverse(problem.severity));
    found
}

impl Problems {
    fn add(&mut self, problem: Problem) {
        self.open.push(problem);
    }

    fn undecided(&mut self, kind: Kind, subject: &dyn ToString) {
        self.undecided.push(Topic { kind, subject: subject.to_string() });
    }

    /// One entry for each topic.
    pub fn findings(self) -> Findings {
        let mut topics = BTreeMap::new();
        for problem in self.open {
            topics.entry(problem.topic.clone()).or_insert((problem, 0_usize)).1 += 1;
        }
        let mut all: Findings = self.undecided.into_iter().map(|topic| (topic, None)).collect();
        for (topic, (first, number)) in topics {
            let summary = match (topic.kind, &first.subject, number) {
                (Kind::StrandedVms, Subject::Vm(vm), _) => format!(
                    "no other host has taken over {} of node {}, such as {vm}",
                    count(number, "VM"),
                    topic.subject
                ),
                (.., 1) => first.sentence(),
                _ => format!("{} (and {} more)", first.sentence(), number - 1),
            };
            let Problem { episode, command, hold_ms, .. } = first;
            all.insert(topic, Some(notify::Problem { episode, summary, command, hold_ms }));
        }
        all
    }
}
