//! Converts Git repositories and failed builds to their client API form.

use blixard_core::model::gitops::{Attempt, AttemptStage, GitopsChange, TRIES_MAX, Tracker};
use blixard_core::model::{ClusterState, DeploymentResult, FailedBuild};
use blixard_types::GitopsName;

use crate::v1::{self, GitopsStatus};

/// `awaits_promotion` tells whether the deployment of this number does.
pub fn gitops_view(
    state: &ClusterState,
    name: &GitopsName,
    tracker: &Tracker,
    awaits_promotion: impl FnOnce(u64) -> bool,
) -> v1::GitopsRepository {
    let own = tracker.attempt.as_ref().map(|attempt| attempt_view(state, name, attempt, awaits_promotion));
    let own =
        own.unwrap_or(v1::GitopsRepository { outcome: GitopsStatus::Waiting.into(), ..Default::default() });
    let (status, error, hint) = match (&tracker.pause, &tracker.obstacle) {
        (Some(pause), _) => {
            let by = pause.by.map(|by| format!(" by {}", by.named(state))).unwrap_or_default();
            let cause = pause
                .rollback
                .map_or_else(|| format!("paused{by}"), |number| format!("paused by rollback {number}"));
            (
                GitopsStatus::Paused,
                cause,
                format!("run `blixard gitops resume {name}` to deploy new commits again"),
            )
        }
        (None, Some(obstacle)) => {
            let status =
                if obstacle.commit.is_some() { GitopsStatus::Refused } else { GitopsStatus::FetchFailed };
            (status, obstacle.reason.clone(), obstacle.hint.clone())
        }
        (None, None) => (own.outcome(), own.error.clone(), own.hint.clone()),
    };
    v1::GitopsRepository {
        name: name.to_string(),
        url: tracker.policy.url.clone(),
        branch: tracker.policy.branch.clone(),
        directory: tracker.policy.directory.clone(),
        user: tracker.policy.user.to_string(),
        status: status.into(),
        error,
        hint,
        last_request: tracker.requests.last,
        served_request: tracker.requests.served,
        revision: tracker.revision.0,
        ..own
    }
}

fn attempt_view(
    state: &ClusterState,
    name: &GitopsName,
    attempt: &Attempt,
    awaits_promotion: impl FnOnce(u64) -> bool,
) -> v1::GitopsRepository {
    let mut view = v1::GitopsRepository {
        commit: attempt.commit.to_string(),
        subject: attempt.subject.clone(),
        builder: state.name_of(attempt.builder),
        started_at_ms: attempt.started.0,
        ..Default::default()
    };
    let commit = attempt.commit.short();
    let outcome = match &attempt.stage {
        AttemptStage::Building => GitopsStatus::Building,
        AttemptStage::Cancelled => GitopsStatus::Waiting,
        AttemptStage::Unchanged => GitopsStatus::Deployed,
        AttemptStage::Failed(failure) => {
            let tries = if failure.may_retry {
                format!(" (try {} of {TRIES_MAX})", attempt.tries)
            } else {
                String::new()
            };
            view.error = format!("commit {commit} was not deployed{tries}: {}", failure.reason);
            (view.hint, view.build) = (failure.hint.clone(), failure.build.unwrap_or(0));
            GitopsStatus::BuildFailed
        }
        AttemptStage::Deploying { number } => {
            view.deployment = *number;
            if awaits_promotion(*number) {
                view.hint = format!(
                    "run `blixard deployment promote {number}` or `blixard deployment abort {number}`"
                );
                GitopsStatus::AwaitingPromotion
            } else {
                GitopsStatus::Deploying
            }
        }
        AttemptStage::Ended { number, result, failure } => {
            view.deployment = *number;
            let (outcome, verb) = match result {
                DeploymentResult::Succeeded => (GitopsStatus::Deployed, ""),
                DeploymentResult::Failed => (GitopsStatus::Failed, "has failed"),
                DeploymentResult::Reverted => (GitopsStatus::Reverted, "has failed and was reverted"),
                DeploymentResult::Aborted => (GitopsStatus::Aborted, "was aborted"),
                DeploymentResult::Superseded => {
                    (GitopsStatus::Superseded, "was superseded by another deployment")
                }
            };
            if !verb.is_empty() {
                let cause = failure.as_ref().filter(|_| outcome != GitopsStatus::Aborted);
                let cause = cause.map(|failure| format!(": {failure}")).unwrap_or_default();
                view.error = format!("commit {commit} {verb}{cause}");
                view.hint = format!(
                    "run `blixard deployment show {number}`; then push a fix, or repeat the rollout with `blixard \
                     gitops sync {name} --force`"
                );
            }
            outcome
        }
    };
    v1::GitopsRepository { outcome: outcome.into(), ..view }
}

/// Converts a failed evaluation or build.
#[must_use]
pub fn failed_build_view(state: &ClusterState, number: u64, build: &FailedBuild) -> v1::FailedBuild {
    v1::FailedBuild {
        number,
        at_ms: build.at.0,
        source: build.source.to_string(),
        commit: build.commit.clone().unwrap_or_default(),
        by: build.by.map(|by| by.named(state)).unwrap_or_default(),
        builder: state.name_of(build.builder),
        reason: build.reason.clone(),
    }
}

/// The kind and the detail of an event.
pub(super) fn change_view(change: &GitopsChange) -> (&'static str, String) {
    match change {
        GitopsChange::Accepted { commit } => ("gitops-accepted", format!("commit {}", commit.short())),
        GitopsChange::Deployed { commit } => ("gitops-deployed", format!("commit {}", commit.short())),
        GitopsChange::Failed { commit, reason } => {
            ("gitops-failed", format!("commit {}: {reason}", commit.short()))
        }
        GitopsChange::RolloutFailed { commit, number } => {
            ("gitops-failed", format!("commit {}: deployment {number} has failed", commit.short()))
        }
        GitopsChange::Refused { reason } => ("gitops-refused", reason.clone()),
        GitopsChange::FetchFailed { reason } => ("gitops-fetch-failed", reason.clone()),
        GitopsChange::Recovered => ("gitops-recovered", String::new()),
        GitopsChange::Paused => ("gitops-paused", String::new()),
        GitopsChange::Resumed => ("gitops-resumed", String::new()),
    }
}
