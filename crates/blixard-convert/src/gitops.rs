//! Converts Git repositories and failed builds to their client API form.

use blixard_core::gitops::state::{GitopsChange, Tracker};
use blixard_core::model::{ClusterState, FailedBuild};
use blixard_core::status::gitops::{Condition, condition};
use blixard_model::GitopsName;

use crate::{gitops_status_to, v1};

/// `awaits_promotion` tells whether the deployment of this number does.
pub fn gitops_view(
    state: &ClusterState,
    name: &GitopsName,
    tracker: &Tracker,
    awaits_promotion: impl FnOnce(u64) -> bool,
) -> v1::GitopsRepository {
    let Condition { status, outcome, error, hint, deployment, build } =
        condition(state, name, tracker, awaits_promotion);
    let attempted = tracker.attempt.as_ref().map(|attempt| v1::GitopsRepository {
        commit: attempt.commit.to_string(),
        subject: attempt.subject.clone(),
        builder: state.name_of(attempt.builder),
        started_at_ms: attempt.started.0,
        ..Default::default()
    });
    v1::GitopsRepository {
        name: name.to_string(),
        url: tracker.policy.url.clone(),
        branch: tracker.policy.branch.clone(),
        directory: tracker.policy.directory.clone(),
        user: tracker.policy.user.to_string(),
        status: gitops_status_to(status).into(),
        outcome: gitops_status_to(outcome).into(),
        deployment,
        build,
        error,
        hint,
        last_request: tracker.requests.last,
        served_request: tracker.requests.served,
        revision: tracker.revision.0,
        ..attempted.unwrap_or_default()
    }
}

/// Converts a failed evaluation or build.
pub fn failed_build_view(state: &ClusterState, number: u64, build: &FailedBuild) -> v1::FailedBuild {
    v1::FailedBuild {
        number,
        at_ms: build.at.0,
        source: build.source.to_string(),
        commit: build.commit.clone().unwrap_or_default(),
        by: build.by.map_or_default(|by| by.named(state)),
        builder: state.name_of(build.builder),
        reason: build.reason.clone(),
        log_denied: false,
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
