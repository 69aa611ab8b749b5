//! Problems of repositories, deployments and evaluations.

use std::collections::BTreeSet;

use blixard_model::{GitopsName, VmId};

use super::{ClusterView, Kind, LASTING_MS, MAINTENANCE_MS, Problem, Problems, Subject, because, is_shown};
use crate::access::state::TenantRole;
use crate::gitops::state::Tracker;
use crate::model::{ClusterState, Deployment, DeploymentKind, FlakeIdentity};
use crate::rollout::frozen;
use crate::status::deployment::{DeploymentStatus, reason, status};
use crate::status::gitops::{GitopsStatus, condition};

pub(super) fn find(view: &ClusterView<'_>, found: &mut Problems) {
    for (name, tracker) in &view.state.gitops {
        // A repository's errors may name a VM of any tenant that it deploys to.
        if view.grants.covers(&view.state.grants(tracker.principal()), TenantRole::Viewer) {
            repository(view.state, name, tracker, found);
        }
    }
    deployments(view, found);
    evaluations(view, found);
}

fn repository(state: &ClusterState, name: &GitopsName, tracker: &Tracker, found: &mut Problems) {
    let current = condition(state, name, tracker, |_| false);
    let summary = because(&format!("repository {name}"), &current.error);
    let problem = |kind, command: &str| Problem::of_cluster(kind, &summary, command).about(name);
    let of_commit = |command: &str| {
        tracker.attempt.as_ref().map(|attempt| Problem {
            episode: format!("{} {}", attempt.commit, current.deployment),
            summary: format!("{summary} (\"{}\")", attempt.subject),
            ..problem(Kind::Commit, command)
        })
    };
    found.open.extend(match current.status {
        GitopsStatus::Deployed => return,
        GitopsStatus::Paused => Some(problem(Kind::RepositoryPaused, "gitops list").held(MAINTENANCE_MS)),
        GitopsStatus::FetchFailed => {
            Some(problem(Kind::Repository, &format!("gitops sync {name}")).held(LASTING_MS))
        }
        GitopsStatus::Refused => {
            Some(Problem { episode: current.error.clone(), ..problem(Kind::Commit, "gitops list") })
        }
        GitopsStatus::BuildFailed if current.build > 0 => of_commit(&format!("build log {}", current.build)),
        GitopsStatus::BuildFailed => of_commit("gitops list"),
        GitopsStatus::Failed | GitopsStatus::Reverted => {
            of_commit(&format!("deployment show {}", current.deployment))
        }
        // An operator aborts or supersedes a deployment on purpose.
        _ => None,
    });
    found.undecided(Kind::Commit, name);
}

/// Whether a repository has made the deployment. Its failure then lasts as long as the repository's.
fn is_of_repository(state: &ClusterState, record: &Deployment) -> bool {
    let is_own = |tracker: &Tracker| tracker.policy.location().as_ref() == Some(&record.source);
    record.kind == DeploymentKind::Deploy && state.gitops.values().any(is_own)
}

/// The deployments that wait for an operator or are being reverted, and each flake's latest one if it has failed.
fn deployments(view: &ClusterView<'_>, found: &mut Problems) {
    let waiting = frozen::waiting(view.state, view.now);
    let is_visible = |vm: &VmId| view.is_visible(vm.tenant());
    let mut newer = Vec::<FlakeIdentity<'_>>::new();
    for (&number, record) in
        view.state.rollouts.deployments.iter().rev().filter(|(_, record)| record.vms().any(is_visible))
    {
        let is_latest = !newer.iter().any(|flake| flake.matches(record.flake()));
        newer.push(record.flake());
        let name = record.named.as_ref().map_or(record.source.as_str(), |named| named.name.as_str());
        let flake = format!("flake {name}");
        let status = status(number, record, &waiting);
        let has_failed = is_latest
            && !record.is_resolved
            && matches!(status, DeploymentStatus::Failed | DeploymentStatus::Reverted)
            && record.steps.values().any(|step| !step.deleted);
        if has_failed || is_latest && record.is_open() {
            found.undecided(Kind::Deployment, &flake);
        }
        let problem = |kind, summary, verb: &str| {
            let tenants: BTreeSet<_> = record.vms().map(VmId::tenant).collect();
            let tenant = if tenants.len() == 1 { tenants.first().copied().cloned() } else { None };
            let summary = because(summary, &reason(record, is_visible));
            let command = format!("deployment {verb} {number}");
            Problem { tenant, ..Problem::new(kind, Subject::Deployment(number), summary, &command) }
        };
        let failed = |summary| Problem {
            episode: number.to_string(),
            ..problem(Kind::Deployment, summary, "show").about(&flake)
        };
        let is_recent = record.end.is_some_and(|end| is_shown(end.at, view.now));
        found.add(match status {
            DeploymentStatus::Paused => problem(Kind::Rollout, "is paused", "resume").held(MAINTENANCE_MS),
            DeploymentStatus::Reverting => {
                problem(Kind::Rollout, "is being reverted", "show").held(MAINTENANCE_MS)
            }
            DeploymentStatus::AwaitingPromotion => {
                problem(Kind::Promotion, "has healthy canaries and awaits promotion", "promote")
            }
            _ if !has_failed || !is_recent || is_of_repository(view.state, record) => continue,
            DeploymentStatus::Reverted => failed("has failed and was reverted"),
            _ => failed("has failed"),
        });
    }
}

/// A VM that was only previewed is never deployed again, so its problem ends like that of a failed deployment.
fn evaluations(view: &ClusterView<'_>, found: &mut Problems) {
    for stale in view.state.evaluations.stale() {
        let mut deployed = view.state.vms.iter().filter(|(_, vm)| vm.source == stale.source);
        let is_recent = is_shown(stale.at, view.now);
        if deployed.any(|(id, _)| view.is_visible(id.tenant())) || is_recent && view.grants.admin {
            let summary = format!(
                "a builder reused an outdated evaluation of {} in {}, which depends on the flake's store \
                 path; deploy it again",
                stale.name, stale.source
            );
            found.add(Problem::of_cluster(Kind::Evaluation, summary, "deploy").about(&stale.source));
        }
    }
}
