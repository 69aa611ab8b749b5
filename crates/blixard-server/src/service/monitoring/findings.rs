//! Finds the problems that notifications report. docs/manual/notifications.md lists them.

mod disks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use blixard_core::deploy::notes;
use blixard_core::frozen::rollout;
use blixard_core::model::notification::{Topic, TopicKind as Kind};
use blixard_core::model::{Eligibility, Failure, RunResult};
use blixard_core::notify::{Findings, Problem};
use blixard_proto::v1::{
    BackupHealth, DeploymentStatus, GitopsRepository, GitopsStatus, HostUsageResponse, VmStatus,
};
use blixard_proto::{backup_status_view, certificate_problem, split_console};
use blixard_types::text::count;
use blixard_types::{NodeId, VmId};
use tokio::time::Instant;

use super::health::{FAILURE_SHOWN_MS, is_of_repository};
use super::view::{ClusterView, VmRow, is_lost};
use super::{MonitoringApi, usage};
use crate::service::{deployment, gitops};
use crate::{Caller, ConsoleAccess, Server};

/// How long a problem that may pass by itself must last.
const LASTING_MS: u64 = 60_000;
/// The same for a cordoned node without VMs, which is probably being rebooted.
const MAINTENANCE_MS: u64 = 15 * 60_000;
const MEASURE_INTERVAL: Duration = Duration::from_secs(30);

type Measurements = BTreeMap<NodeId, HostUsageResponse>;

pub(crate) struct Inspector {
    api: MonitoringApi,
    measured: Option<(Instant, Arc<Measurements>)>,
}

impl Inspector {
    pub(crate) fn new(server: Server, hosts: Arc<dyn ConsoleAccess>) -> Self {
        Self { api: MonitoringApi::new(server, hosts), measured: None }
    }

    /// `None` without a quorum.
    pub(crate) async fn findings(&mut self) -> Option<Findings> {
        if self.measured.as_ref().is_none_or(|(at, _)| at.elapsed() >= MEASURE_INTERVAL) {
            let all = |view: &ClusterView<'_>| {
                Ok(view.state.nodes.keys().map(|id| usage::Host::of(view, *id)).collect())
            };
            let nodes = self.api.read(Caller::unrestricted(), all).await.ok()?;
            self.measured = Some((Instant::now(), Arc::new(usage::of_nodes(&*self.api.hosts, nodes).await)));
        }
        let measured = Arc::clone(&self.measured.as_ref()?.1);
        let find =
            move |view: &ClusterView<'_>| Ok(view.observed.stale.is_none().then(|| find(view, &measured)));
        self.api.read(Caller::unrestricted(), find).await.ok()?
    }
}

#[derive(Default)]
struct Found(Findings);

impl Found {
    fn undecided(&mut self, kind: Kind, subject: &dyn ToString) {
        self.0.entry(Topic { kind, subject: subject.to_string() }).or_default();
    }

    fn add(&mut self, kind: Kind, subject: &dyn ToString, problem: Problem) {
        self.0.insert(Topic { kind, subject: subject.to_string() }, Some(problem));
    }
}

fn problem(summary: String, command: &str) -> Problem {
    Problem { episode: String::new(), summary, command: format!("blixard {command}"), hold_ms: 0 }
}

fn lasting(summary: String, command: &str) -> Problem {
    Problem { hold_ms: LASTING_MS, ..problem(summary, command) }
}

/// Console lines are left out, because they may hold a guest's secrets.
fn because(summary: &str, reason: &str) -> String {
    match split_console(reason).0 {
        "" => summary.to_owned(),
        reason => format!("{summary}: {reason}"),
    }
}

pub(super) fn find(view: &ClusterView<'_>, measured: &Measurements) -> Findings {
    let mut found = Found::default();
    nodes(view, &mut found);
    vms(view, &mut found);
    deployments(view, &mut found);
    gitops::views(view.state, view.caller, view.now).for_each(|one| repository(&one, &mut found));
    backups(view, &mut found);
    for site in view.state.ingress.sites() {
        if let Some(reason) = certificate_problem(view.state, site.domain, view.now) {
            let summary = format!("the certificate for {} has a problem: {reason}", site.domain);
            found.add(Kind::Certificate, site.domain, problem(summary, "ingress list"));
        }
    }
    for own in notes::problems(view.state) {
        let entry = found.0.entry(Topic { kind: Kind::Vm, subject: own.vm.to_string() }).or_default();
        entry.get_or_insert_with(|| lasting(format!("VM {} {}", own.vm, own.summary), &own.command));
    }
    disks::find(view, measured, &mut found);
    found.0
}

fn nodes(view: &ClusterView<'_>, found: &mut Found) {
    for (id, node) in view.state.nodes.iter().filter(|(id, _)| view.is_down(**id)) {
        let name = &node.name;
        let (summary, hold_ms) =
            if is_lost(view.state, node) { ("is lost", 0) } else { ("does not respond", LASTING_MS) };
        let is_maintained = node.eligibility != Eligibility::Open && view.state.vms.on(*id).is_empty();
        let down = problem(format!("node {name} {summary}"), &format!("node show {name}"));
        found.add(
            Kind::Node,
            name,
            Problem { hold_ms: if is_maintained { MAINTENANCE_MS } else { hold_ms }, ..down },
        );
    }
}

fn vms(view: &ClusterView<'_>, found: &mut Found) {
    let (state, mut stranded) = (view.state, BTreeMap::<NodeId, Vec<&VmId>>::new());
    for row @ VmRow { id, vm, status, .. } in view.vms() {
        if state.is_task(vm) {
            task(view, &row, found);
            continue;
        }
        let is_idle = matches!(status, VmStatus::Stopped | VmStatus::Deleting) || !vm.wanted();
        if is_idle || status == VmStatus::Healthy && row.problem.is_none() {
            continue;
        }
        let host = vm.run.host().or(vm.last_host);
        // The VMs of a lost host share one problem.
        if let Some(lost) = host.filter(|host| state.nodes.get(host).is_some_and(|node| is_lost(state, node)))
        {
            stranded.entry(lost).or_default().push(id);
        } else if row.problem.is_some() {
            let (summary, command) = match status {
                VmStatus::Failed => ("has failed", "show"),
                VmStatus::Paused => ("is paused", "show"),
                VmStatus::Pending => ("cannot be placed", "explain"),
                VmStatus::Healthy => ("has a problem", "show"),
                _ => ("is unhealthy", "show"),
            };
            let summary = because(&format!("VM {id} {summary}"), &view.reason(&row));
            found.add(Kind::Vm, id, lasting(summary, &format!("vm {command} {id}")));
        }
        found.undecided(Kind::Vm, id);
    }
    for (node, vms) in stranded {
        let (name, Some(first)) = (state.name_of(node), vms.first()) else { continue };
        let summary = format!(
            "no other host has taken over {} of node {name}, such as {first}",
            count(vms.len(), "VM")
        );
        found.add(Kind::StrandedVms, &name, lasting(summary, &format!("vm explain {first}")));
    }
}

fn task(view: &ClusterView<'_>, VmRow { id, vm, .. }: &VmRow<'_>, found: &mut Found) {
    let ended = vm.task.runs.iter().rev().filter_map(|run| Some((run.number, run.end.as_ref()?)));
    let Some((number, end)) = ended.into_iter().find(|(_, end)| end.result != RunResult::Cancelled) else {
        return;
    };
    let RunResult::Failed { reason, .. } = &end.result else { return };
    found.undecided(Kind::Task, id);
    if view.now.since(end.at) < FAILURE_SHOWN_MS {
        let summary = because(&format!("run {number} of task {id} has failed"), reason);
        found.add(Kind::Task, id, problem(summary, &format!("vm logs {id}")));
    }
}

fn deployments(view: &ClusterView<'_>, found: &mut Found) {
    let (state, caller) = (view.state, view.caller);
    let (waiting, mut seen) = (rollout::waiting(state, view.now), BTreeSet::new());
    for (number, record) in deployment::visible(state, caller) {
        let shown = || deployment::view(state, caller, number, record, &waiting);
        if record.is_open() && shown().status() == DeploymentStatus::AwaitingPromotion {
            let summary = format!("deployment {number} has healthy canaries and awaits promotion");
            found.add(Kind::Promotion, &number, problem(summary, &format!("deployment promote {number}")));
        }
        let flake = format!(
            "flake {}",
            record.named.as_ref().map_or(record.source.as_str(), |named| named.name.as_str())
        );
        let has_failed = record.failure.as_ref().is_some_and(|failure| *failure != Failure::Aborted)
            && record.steps.values().any(|step| !step.deleted);
        if !seen.insert(flake.clone()) || !(has_failed || record.is_open()) {
            continue;
        }
        found.undecided(Kind::Deployment, &flake);
        if record.end.is_some_and(|end| view.now.since(end.at) < FAILURE_SHOWN_MS)
            && !is_of_repository(state, record)
        {
            let shown = shown();
            let verb = if shown.status() == DeploymentStatus::Reverted {
                "has failed and was reverted"
            } else {
                "has failed"
            };
            let summary = because(&format!("deployment {number} of {flake} {verb}"), &shown.reason);
            let failed = problem(summary, &format!("deployment show {number}"));
            found.add(Kind::Deployment, &flake, Problem { episode: number.to_string(), ..failed });
        }
    }
}

fn repository(one: &GitopsRepository, found: &mut Found) {
    let name = &one.name;
    let summary = format!("repository {name}: {}", one.error);
    let of_commit = |command: String, attempt: u64| Problem {
        episode: format!("{} {attempt}", one.commit),
        ..problem(format!("{summary} (\"{}\")", one.subject), &command)
    };
    let failed = match one.status() {
        GitopsStatus::Deployed => return,
        GitopsStatus::FetchFailed => {
            found.add(Kind::Repository, name, lasting(summary.clone(), &format!("gitops sync {name}")));
            None
        }
        GitopsStatus::Refused => {
            Some(Problem { episode: one.error.clone(), ..problem(summary.clone(), "gitops list") })
        }
        GitopsStatus::BuildFailed if one.build > 0 => Some(of_commit(format!("build log {}", one.build), 0)),
        GitopsStatus::BuildFailed => Some(of_commit("gitops list".to_owned(), 0)),
        GitopsStatus::Failed | GitopsStatus::Reverted => {
            Some(of_commit(format!("deployment show {}", one.deployment), one.deployment))
        }
        _ => None,
    };
    found.undecided(Kind::Commit, name);
    if let Some(failed) = failed {
        found.add(Kind::Commit, name, failed);
    }
}

fn backups(view: &ClusterView<'_>, found: &mut Found) {
    for vm in std::iter::once(None).chain(view.state.data.protected.keys().map(Some)) {
        let Some(status) = backup_status_view(view.state, vm, view.now) else { continue };
        let verb = match status.health() {
            BackupHealth::Failed => "has failed",
            BackupHealth::Overdue => "is overdue",
            _ => continue,
        };
        let describe = |backup: &str| because(&format!("{backup} {verb}"), &status.reason);
        match vm {
            Some(vm) => {
                found.add(
                    Kind::Backup,
                    vm,
                    problem(describe(&format!("the backup of VM {vm}")), &format!("backup create {vm}")),
                );
            }
            None => found.add(
                Kind::ClusterBackup,
                &"cluster",
                problem(describe("the cluster's own backup"), "backup list"),
            ),
        }
    }
}
