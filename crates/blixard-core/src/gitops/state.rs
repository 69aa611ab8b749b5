//! The Git repositories that the cluster deploys from. Set only from state machine version 10.
//!
//! ```text
//! poll ─▶ Building ─▶ Deploying ─▶ Ended         a poll that finds nothing new proposes nothing
//!   │        ├─▶ Unchanged
//!   ▼        └─▶ Failed, Cancelled
//! Obstacle
//! ```

mod policy;

use std::fmt;

use blixard_model::{NodeId, Revision};
use serde::{Deserialize, Serialize};

pub use self::policy::{GitopsPolicy, REPOSITORIES_MAX, Remote, public_key};
use crate::model::{DeploymentResult, Failure, NamedFlake, Principal};
use crate::time::UnixMillis;

/// How often a commit is built without a request, if its build fails or is interrupted.
pub const TRIES_MAX: u32 = 3;

/// The full hash of a commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct CommitId(String);

impl TryFrom<String> for CommitId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let is_hash = matches!(text.len(), 40 | 64) && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        if is_hash { Ok(Self(text)) } else { Err("expected the full hash of a commit") }
    }
}

impl CommitId {
    pub fn short(&self) -> &str {
        self.0.get(..8).unwrap_or(&self.0)
    }
}

impl fmt::Display for CommitId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

/// A declared repository, and how far the cluster has followed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Tracker {
    pub policy: GitopsPolicy,
    /// The revision of the latest attempt, pause, resumption or change of the policy. It outdates any earlier poll.
    pub round: Revision,
    /// The revision of the latest change of this record.
    pub revision: Revision,
    /// The last accepted commit.
    pub attempt: Option<Attempt>,
    /// Why the last poll accepted nothing.
    pub obstacle: Option<Obstacle>,
    pub pause: Option<GitopsPause>,
    pub requests: SyncRequests,
    /// The flake's name at its last deployment, by which a rollback is recognised.
    pub named: Option<NamedFlake>,
    /// The digest of what its last deployment declared, unless that has failed. Set from state machine version 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub declared: Option<blixard_model::Sha256Hash>,
}

/// The calls of `gitops sync` are numbered from 1.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SyncRequests {
    pub last: u64,
    pub last_forced: u64,
    pub last_take_over: u64,
    /// Set only from state machine version 13.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_start_empty: Option<u64>,
    /// The last one that a poll has answered.
    pub served: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Attempt {
    pub commit: CommitId,
    /// The first line of the commit's message.
    pub subject: String,
    pub builder: NodeId,
    pub started: UnixMillis,
    pub tries: u32,
    pub takes_over: bool,
    /// Set only from state machine version 13.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub starts_empty: bool,
    /// Names the files that the copy of the commit lacks. Set from state machine version 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    pub stage: AttemptStage,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum AttemptStage {
    /// Also after the builder or the leader has died, until the next try begins.
    Building,
    /// A pause or a new policy has ended the attempt, which the next poll repeats.
    Cancelled,
    Failed(AttemptFailure),
    /// The commit needed no rollout.
    Unchanged,
    Deploying {
        number: u64,
    },
    /// The result is kept here, because the deployment's record is dropped in time.
    Ended {
        number: u64,
        result: DeploymentResult,
        failure: Option<Failure>,
    },
}

/// Why a commit was not deployed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AttemptFailure {
    pub reason: String,
    pub hint: String,
    /// The number of the failed build, which has the log.
    pub build: Option<u64>,
    pub may_retry: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Obstacle {
    /// The refused commit. `None` if the branch could not be fetched.
    pub commit: Option<CommitId>,
    pub reason: String,
    pub hint: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct GitopsPause {
    pub by: Option<Principal>,
    pub at: UnixMillis,
    /// The number of the rollback that caused the pause.
    pub rollback: Option<u64>,
}

/// What happened to a repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GitopsChange {
    Accepted { commit: CommitId },
    Deployed { commit: CommitId },
    Failed { commit: CommitId, reason: String },
    RolloutFailed { commit: CommitId, number: u64 },
    Refused { reason: String },
    FetchFailed { reason: String },
    Recovered,
    Paused,
    Resumed,
}

impl SyncRequests {
    pub const fn is_pending(self) -> bool {
        self.last > self.served
    }

    pub const fn is_forced(self) -> bool {
        self.last_forced > self.served
    }
}

impl Obstacle {
    /// Whether both have one cause. The messages of git and ssh may contain changing ports and durations.
    pub fn is_like(&self, other: &Self) -> bool {
        let words = |text: &str| text.replace(|char: char| char.is_ascii_digit(), "");
        self.commit == other.commit && words(&self.reason) == words(&other.reason)
    }
}

impl Tracker {
    pub fn stage(&self) -> Option<&AttemptStage> {
        self.attempt.as_ref().map(|attempt| &attempt.stage)
    }

    pub fn is_deploying(&self) -> bool {
        matches!(self.stage(), Some(AttemptStage::Deploying { .. }))
    }

    /// The principal that deploys the commits.
    pub const fn principal(&self) -> Principal {
        Principal::Named { user: self.policy.user }
    }

    /// The last accepted commit, unless the next poll must build it again. Only a forced request repeats a rollout.
    pub fn settled_commit(&self) -> Option<&CommitId> {
        let attempt = self.attempt.as_ref()?;
        let is_settled = match &attempt.stage {
            AttemptStage::Building | AttemptStage::Cancelled => false,
            AttemptStage::Failed(_) => !self.requests.is_pending() && !attempt.will_retry(),
            AttemptStage::Unchanged | AttemptStage::Deploying { .. } | AttemptStage::Ended { .. } => true,
        };
        (is_settled && !self.requests.is_forced()).then_some(&attempt.commit)
    }

    /// The commits that the next poll need not fetch. A request checks a refused one again.
    pub fn known_commits(&self) -> Vec<CommitId> {
        let refused = if self.requests.is_pending() { None } else { self.obstacle.as_ref() };
        let refused = refused.and_then(|obstacle| obstacle.commit.as_ref());
        self.settled_commit().into_iter().chain(refused).cloned().collect()
    }

    /// The commit from which the next one must descend.
    pub fn required_ancestor(&self) -> Option<&CommitId> {
        if self.requests.is_forced() { None } else { self.attempt.as_ref().map(|attempt| &attempt.commit) }
    }
}

impl Attempt {
    pub const fn is_deployed(&self) -> bool {
        matches!(
            self.stage,
            AttemptStage::Unchanged | AttemptStage::Ended { result: DeploymentResult::Succeeded, .. }
        )
    }

    pub const fn will_retry(&self) -> bool {
        matches!(self.stage, AttemptStage::Failed(AttemptFailure { may_retry: true, .. }))
            && self.tries < TRIES_MAX
    }
}
