//! The cluster's totals, and the problems that need attention.

use std::cell::LazyCell;
use std::cmp::Reverse;

use blixard_core::deploy::notes;
use blixard_core::frozen::rollout;
use blixard_core::model::data::OperationPhase;
use blixard_core::model::gitops::Tracker;
use blixard_core::model::{ClusterState, Deployment, DeploymentKind, FlakeIdentity, Node};
use blixard_core::network::map::NetworkMap;
use blixard_proto::v1::problem::Subject;
use blixard_proto::v1::{
    BackupHealth, ClusterHealth, ClusterHealthRequest, DeploymentRecord, DeploymentStatus, GitopsRepository,
    GitopsStatus, Problem, Severity, VmStatus,
};
use blixard_proto::{backup_status_view, certificate_problem, ingress_problems};
use blixard_types::NodeId;

use super::view::{Allocations, ClusterView, VmRow, is_lost};
use crate::service::{deployment, gitops};

const PROBLEMS_MAX: usize = 50;
/// A failed deployment stops being a problem after a day. Deploying the previous flake after a revert changes nothing
/// and adds no record, so the failure may remain the latest record indefinitely.
pub(super) const FAILURE_SHOWN_MS: u64 = 24 * 3_600_000;

pub(super) fn health(view: &ClusterView<'_>, request: ClusterHealthRequest) -> ClusterHealth {
    let state = view.state;
    let (used, mut total) = (state.usage_by_host(), Allocations::default());
    for (id, node) in state.nodes.iter().filter(|(_, node)| !is_lost(view.state, node)) {
        total.add(node, used.get(id).copied().unwrap_or_default());
    }
    let vms: Vec<_> = view.vms().collect();
    let is_healthy = |row: &&VmRow<'_>| {
        !row.host_down
            && (row.status == VmStatus::Healthy || row.status == VmStatus::Running && state.is_task(row.vm))
    };
    let is_idle = |row: &&VmRow<'_>| matches!(row.status, VmStatus::Stopped | VmStatus::Succeeded);
    let (problems, problems_total) =
        problems(view, &vms, if request.all_problems { usize::MAX } else { PROBLEMS_MAX });
    ClusterHealth {
        stale: view.observed.stale.clone().unwrap_or_default(),
        leader: view.raft.leader.map(|leader| state.name_of(leader)).unwrap_or_default(),
        nodes: state.nodes.len() as u64,
        nodes_down: state.nodes.keys().filter(|id| view.is_down(**id)).count() as u64,
        vms: vms.len() as u64,
        vms_healthy: vms.iter().filter(is_healthy).count() as u64,
        vms_idle: vms.iter().filter(is_idle).count() as u64,
        memory_mib: Some(total.memory_mib),
        vcpus: Some(total.vcpus),
        disk_mib: Some(total.disk_mib),
        problems,
        problems_total,
        revision: state.applied.revision().0,
    }
}

/// Returns the most severe problems, and the number of all. At each severity, likely causes precede their effects.
fn problems(view: &ClusterView<'_>, vms: &[VmRow<'_>], max: usize) -> (Vec<Problem>, u64) {
    let mut problems: Vec<_> = quorum_problem(view).into_iter().chain(failover_problem(view)).collect();
    problems.extend(view.state.nodes.iter().filter_map(|(id, node)| node_problem(view, *id, node)));
    problems.extend(port_problems(view));
    problems.extend(domain_problems(view));
    problems.extend(gitops_problems(view).chain(receiver_problems(view)));
    problems.extend(deployment_problems(view));
    problems.extend(evaluation_problems(view));
    problems.extend(backup_problems(view).chain(operation_problems(view)));
    problems.extend(notes::problems(view.state).filter(|own| view.caller.sees(own.vm.tenant())).map(|own| {
        let summary = view.caller.redact(view.state, &own.summary);
        problem(Severity::Warning, Some(Subject::Vm(own.vm.to_string())), summary, &own.command)
    }));
    let mut affected: Vec<_> = vms.iter().filter_map(|row| Some((row.problem?, row))).collect();
    let total = problems.len() + affected.len();
    affected.sort_by_key(|(severity, _)| Reverse(*severity));
    problems.extend(affected.into_iter().take(max).map(|(severity, row)| vm_problem(view, severity, row)));
    problems.sort_by_key(|problem| Reverse(problem.severity));
    problems.truncate(max);
    (problems, total as u64)
}

fn problem(severity: Severity, subject: Option<Subject>, summary: String, command: &str) -> Problem {
    Problem { severity: severity.into(), subject, summary, command: format!("blixard {command}") }
}

fn with_reason(summary: &str, reason: &str) -> String {
    if reason.is_empty() { summary.to_owned() } else { format!("{summary}: {reason}") }
}

fn quorum_problem(view: &ClusterView<'_>) -> Option<Problem> {
    Some(problem(Severity::Critical, None, view.observed.stale.clone()?, "cluster status"))
}

fn failover_problem(view: &ClusterView<'_>) -> Option<Problem> {
    let pause = view.state.pause.as_ref()?;
    let (cause, command) = if pause.by_operator {
        ("by an operator".to_owned(), "cluster failover resume")
    } else {
        let servers: Vec<_> = pause.for_servers.iter().map(|server| view.state.name_of(*server)).collect();
        (format!("for the restart of {}", servers.join(", ")), "cluster status")
    };
    let summary = format!("failover is paused {cause}, so the VMs of a dead host are not moved");
    Some(problem(Severity::Warning, None, summary, command))
}

fn node_problem(view: &ClusterView<'_>, id: NodeId, node: &Node) -> Option<Problem> {
    let subject = || Some(Subject::Node(node.name.to_string()));
    if view.is_down(id) {
        let summary = if is_lost(view.state, node) { "is lost" } else { "does not respond" };
        // `node show` needs a quorum.
        let command = if view.observed.stale.is_some() {
            "cluster status".to_owned()
        } else {
            format!("node show {}", node.name)
        };
        return Some(problem(Severity::Critical, subject(), summary.to_owned(), &command));
    }
    let (severity, free_mib) = (view.disk_problem(id)?, view.observed.free_bytes.get(&id)? >> 20);
    let summary = format!("has only {free_mib} MiB free on the disk of its Raft log");
    Some(problem(severity, subject(), summary, "gc"))
}

fn port_problems(view: &ClusterView<'_>) -> Vec<Problem> {
    let published = LazyCell::new(|| NetworkMap::of(view.state).published_ports());
    let mut problems = Vec::new();
    for (node, conflict) in view.state.network.conflicts() {
        if !view.is_down(node) && published.contains(&(conflict.protocol, conflict.port)) {
            let subject = Some(Subject::Node(view.state.name_of(node)));
            problems.push(problem(
                Severity::Warning,
                subject,
                format!("has a conflict: {conflict}"),
                "network check",
            ));
        }
    }
    problems
}

fn domain_problems(view: &ClusterView<'_>) -> impl Iterator<Item = Problem> {
    let sites = view.state.ingress.sites().filter(|site| view.caller.sees(site.unit.tenant()));
    let of_sites = sites.filter_map(|site| {
        Some(format!("{}: {}", site.domain, certificate_problem(view.state, site.domain, view.now)?))
    });
    let all = ingress_problems(view.state).into_iter().chain(of_sites);
    all.map(|summary| problem(Severity::Warning, None, summary, "ingress list"))
}

fn gitops_problems(view: &ClusterView<'_>) -> impl Iterator<Item = Problem> {
    let repositories = gitops::views(view.state, view.caller, view.now);
    // An operator has aborted or superseded a deployment on purpose.
    let has_problem = |one: &GitopsRepository| {
        !one.error.is_empty() && !matches!(one.status(), GitopsStatus::Aborted | GitopsStatus::Superseded)
    };
    let summaries =
        repositories.filter(has_problem).map(|one| format!("repository {}: {}", one.name, one.error));
    summaries.map(|summary| problem(Severity::Warning, None, summary, "gitops list"))
}

fn receiver_problems(view: &ClusterView<'_>) -> impl Iterator<Item = Problem> {
    view.state.receivers.iter().filter(|_| view.caller.grants().admin).filter_map(|(name, receiver)| {
        let summary = match (&receiver.error, &receiver.heartbeat_error) {
            (Some(error), _) => format!("cannot send notifications to {name}: {error}"),
            (None, error) => format!("cannot send the heartbeat of {name}: {}", error.as_ref()?),
        };
        Some(problem(Severity::Warning, None, summary, &format!("notification test {name}")))
    })
}

/// Whether a repository has made the deployment. Its failure then lasts as long as the repository's.
pub(super) fn is_of_repository(state: &ClusterState, record: &Deployment) -> bool {
    let is_own = |tracker: &Tracker| tracker.policy.location().as_ref() == Some(&record.source);
    record.kind == DeploymentKind::Deploy && state.gitops.values().any(is_own)
}

fn vm_problem(view: &ClusterView<'_>, severity: Severity, row: &VmRow<'_>) -> Problem {
    let (summary, command) = match row.status {
        VmStatus::Failed => ("has failed", "show"),
        VmStatus::Unhealthy => ("is unhealthy", "show"),
        VmStatus::Paused => ("is paused", "show"),
        VmStatus::Healthy => ("has a problem", "show"),
        _ => ("cannot be placed", "explain"),
    };
    let (subject, command) = (Subject::Vm(row.id.to_string()), format!("vm {command} {}", row.id));
    let own = (row.status != VmStatus::Healthy).then(|| view.reason(row));
    let reasons: Vec<_> = own.into_iter().chain(view.guest_problems(row)).collect();
    problem(severity, Some(subject), with_reason(summary, &reasons.join("; ")), &command)
}

/// The backups that have failed or are overdue. Only admins see the cluster's own.
fn backup_problems(view: &ClusterView<'_>) -> impl Iterator<Item = Problem> {
    let vms = view.state.data.protected.keys().filter(|vm| view.caller.sees(vm.tenant())).map(Some);
    view.caller.grants().admin.then_some(None).into_iter().chain(vms).filter_map(|vm| {
        let status = backup_status_view(view.state, vm, view.now)?;
        let summary = match (status.health(), vm) {
            (BackupHealth::Failed, Some(_)) => "has a failed backup",
            (BackupHealth::Overdue, Some(_)) => "has an overdue backup",
            (BackupHealth::Failed, None) => "the cluster's own backup has failed",
            (BackupHealth::Overdue, None) => "the cluster's own backup is overdue",
            _ => return None,
        };
        let command = vm.map_or_else(|| "backup list".to_owned(), |vm| format!("backup create {vm}"));
        let subject = vm.map(|vm| Subject::Vm(vm.to_string()));
        Some(problem(Severity::Warning, subject, with_reason(summary, &status.reason), &command))
    })
}

/// The committed operations whose host cannot finish them.
fn operation_problems(view: &ClusterView<'_>) -> impl Iterator<Item = Problem> {
    let open = view.state.data.operations.values().filter(|open| view.caller.sees(open.vm.tenant()));
    open.filter(|open| open.phase == OperationPhase::Installing).filter_map(|open| {
        let summary = format!("cannot finish {} {}: {}", open.noun(), open.id, open.error.as_ref()?);
        let severity = if open.is_restore() { Severity::Critical } else { Severity::Warning };
        Some(problem(severity, Some(Subject::Vm(open.vm.to_string())), summary, "operation list"))
    })
}

/// A VM that was only previewed is never deployed again, so its problem ends like that of a failed deployment.
fn evaluation_problems(view: &ClusterView<'_>) -> impl Iterator<Item = Problem> {
    view.state.evaluations.stale().filter_map(|stale| {
        let mut deployed = view.state.vms.iter().filter(|(_, vm)| vm.source == stale.source);
        let is_recent = view.now.since(stale.at) < FAILURE_SHOWN_MS;
        let is_shown = deployed.any(|(id, _)| view.caller.sees(id.tenant())) || is_recent && view.caller.grants().admin;
        let summary = format!(
            "a builder reused an outdated evaluation of {} in {}, which depends on the flake's store path; deploy it again",
            stale.name, stale.source
        );
        is_shown.then(|| problem(Severity::Warning, None, summary, "deploy"))
    })
}

/// The deployments that wait for an operator or are being reverted, and each flake's latest one if it has failed.
fn deployment_problems(view: &ClusterView<'_>) -> Vec<Problem> {
    let (state, caller) = (view.state, view.caller);
    let waiting = rollout::waiting(state, view.now);
    let is_recent_failure = |record: &Deployment| {
        record.failure.is_some()
            && record.end.is_some_and(|end| view.now.since(end.at) < FAILURE_SHOWN_MS)
            && record.steps.values().any(|step| !step.deleted)
            && !is_of_repository(state, record)
    };
    let (mut newer, mut problems) = (Vec::<FlakeIdentity<'_>>::new(), Vec::new());
    for (number, record) in deployment::visible(state, caller) {
        if record.is_open()
            || is_recent_failure(record) && !newer.iter().any(|flake| flake.matches(record.flake()))
        {
            problems.extend(deployment_problem(&deployment::view(state, caller, number, record, &waiting)));
        }
        newer.push(record.flake());
    }
    problems
}

fn deployment_problem(record: &DeploymentRecord) -> Option<Problem> {
    let (summary, command) = match record.status() {
        DeploymentStatus::Paused => ("is paused", "resume"),
        DeploymentStatus::AwaitingPromotion => ("has healthy canaries and awaits promotion", "promote"),
        DeploymentStatus::Reverting => ("is being reverted", "show"),
        DeploymentStatus::Reverted => ("has failed and was reverted", "show"),
        DeploymentStatus::Failed => ("has failed", "show"),
        _ => return None,
    };
    let (subject, command) =
        (Subject::Deployment(record.number), format!("deployment {command} {}", record.number));
    Some(problem(Severity::Warning, Some(subject), with_reason(summary, &record.reason), &command))
}
