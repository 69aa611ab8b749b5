//! Fetches and verifies the newest commit of a branch.

use async_trait::async_trait;
use blixard_model::GitopsName;

use super::nix::{LockedSource, NixCommandError};
use crate::gitops::state::{CommitId, GitopsPolicy, Obstacle};

#[derive(Clone, PartialEq, Eq)]
pub struct FetchOrder {
    pub name: GitopsName,
    pub policy: GitopsPolicy,
    /// The value of `credentialSecret`.
    pub credential: Option<Vec<u8>>,
    /// The commits that need no verification and no copy.
    pub known: Vec<CommitId>,
    /// Whether a known commit is likely, so that asking for the branch's hash first saves a download.
    pub expects_known: bool,
    /// A commit that must be in the branch's history.
    pub ancestor: Option<CommitId>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fetched {
    Known(CommitId),
    /// The commit's files are in the Nix store, without a GC root.
    New {
        commit: CommitId,
        subject: String,
        source: Box<LockedSource>,
        /// Names the files that the copy lacks.
        warning: Option<String>,
    },
}

#[derive(Debug, thiserror::Error)]
pub enum LockError {
    #[error("flake.lock does not match the inputs in flake.nix")]
    Outdated,
    #[error("{message}")]
    Invalid { message: String },
    #[error(transparent)]
    Command(#[from] NixCommandError),
}

#[async_trait]
pub trait GitFetcher: Send + Sync + 'static {
    /// The obstacle's texts contain no credential. Dropping the future ends the fetch.
    async fn fetch(&self, order: FetchOrder) -> Result<Fetched, Obstacle>;

    /// Fails unless the flake is valid and its lock file has each of its inputs.
    async fn check_lock(&self, source: &LockedSource) -> Result<(), LockError>;
}
