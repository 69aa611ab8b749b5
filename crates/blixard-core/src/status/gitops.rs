//! The status of a Git repository.

use blixard_model::GitopsName;

use crate::gitops::state::{Attempt, AttemptStage, TRIES_MAX, Tracker};
use crate::model::{ClusterState, DeploymentResult};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum GitopsStatus {
    #[default]
    Waiting,
    Building,
    Deploying,
    AwaitingPromotion,
    Deployed,
    BuildFailed,
    Failed,
    Reverted,
    Aborted,
    Superseded,
    Refused,
    FetchFailed,
    Paused,
}

#[derive(Debug, Default)]
pub struct Condition {
    pub status: GitopsStatus,
    /// The status of the last accepted commit.
    pub outcome: GitopsStatus,
    pub error: String,
    pub hint: String,
    /// The number of the commit's deployment, or 0.
    pub deployment: u64,
    /// The number of its failed build, or 0.
    pub build: u64,
}

/// `awaits_promotion` tells whether the deployment of this number does.
pub fn condition(
    state: &ClusterState,
    name: &GitopsName,
    tracker: &Tracker,
    awaits_promotion: impl FnOnce(u64) -> bool,
) -> Condition {
    let attempted =
        tracker.attempt.as_ref().map_or_default(|attempt| of_attempt(name, attempt, awaits_promotion));
    let (status, error, hint) = match (&tracker.pause, &tracker.obstacle) {
        (Some(pause), _) => {
            let by = pause.by.map_or_default(|by| format!(" by {}", by.named(state)));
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
        (None, None) => (attempted.outcome, attempted.error.clone(), attempted.hint.clone()),
    };
    Condition { status, error, hint, ..attempted }
}

fn of_attempt(name: &GitopsName, attempt: &Attempt, awaits_promotion: impl FnOnce(u64) -> bool) -> Condition {
    let mut condition = Condition::default();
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
            condition.error = format!("commit {commit} was not deployed{tries}: {}", failure.reason);
            (condition.hint, condition.build) = (failure.hint.clone(), failure.build.unwrap_or(0));
            GitopsStatus::BuildFailed
        }
        AttemptStage::Deploying { number } => {
            condition.deployment = *number;
            if awaits_promotion(*number) {
                condition.hint = format!(
                    "run `blixard deployment promote {number}` or `blixard deployment abort {number}`"
                );
                GitopsStatus::AwaitingPromotion
            } else {
                GitopsStatus::Deploying
            }
        }
        AttemptStage::Ended { number, result, failure } => {
            condition.deployment = *number;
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
                let cause = if outcome == GitopsStatus::Aborted { None } else { failure.as_ref() };
                let cause = cause.map_or_default(|failure| format!(": {failure}"));
                condition.error = format!("commit {commit} {verb}{cause}");
                condition.hint = format!(
                    "run `blixard deployment show {number}`; then push a fix, or repeat the rollout with `blixard \
                     gitops sync {name} --force`"
                );
            }
            outcome
        }
    };
    if outcome == GitopsStatus::Deployed {
        condition.hint = attempt.warning.clone().unwrap_or_default();
    }
    Condition { outcome, ..condition }
}
