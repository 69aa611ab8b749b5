//! Nix: evaluating flakes, building, and querying the local store.

mod evaluator;
mod guest_contents;
mod store;
mod vm_errors;

use std::sync::Arc;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use super::sandbox::LimitReached;
use crate::store::gc_roots::RootName;

pub use evaluator::{
    EvaluateError, Evaluated, EvaluatedVm, EvaluationOptions, FlakeEvaluator, FlakeOutput, GitTree,
    LockedSource, PartialResult, PartialSink, Recalled, Restriction, Selection, SourcePosition, StaleResult,
};
pub use guest_contents::{GuestContents, ListedPath};
pub use store::{BuildError, ClosureError, NixStore, ProgramError, RootError, Sharing};
pub use vm_errors::group_vm_errors;

/// Progress of a long-running Nix command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NixProgress {
    /// Build progress: Nix has built `done` of `expected` derivations.
    Builds {
        done: u64,
        /// Number of builds that Nix knows to be needed so far.
        expected: u64,
    },
    /// A build has begun.
    BuildStarted { drv: String },
    /// A line of a build's log.
    BuildLog {
        /// The name of the derivation whose build printed the line, if known.
        drv: String,
        /// The build log line, without terminal colour codes.
        line: String,
    },
    /// Flake inputs that are locked but not in the store are being fetched.
    Fetching { inputs: u64 },
    /// The evaluation has succeeded.
    Evaluated {
        /// The number of VMs that came from the builder's cache.
        reused: u64,
        /// The flake attribute of each other VM, and why it was evaluated.
        misses: Vec<(String, Miss)>,
    },
    /// A warning or trace of the evaluation.
    Message {
        /// The text of Nix's message, without terminal colour codes.
        text: String,
    },
}

/// Receives the progress of a Nix command. It is called from the task that reads Nix's output, and must not block.
pub type ProgressSink = Arc<dyn Fn(NixProgress) + Send + Sync>;

/// A Nix command that could not be run or ended in an unexpected way.
#[derive(Debug, thiserror::Error)]
pub enum NixCommandError {
    #[error("cannot start {program}")]
    Start {
        program: String,
        #[source]
        cause: std::io::Error,
    },
    /// The Nix command's output could not be read, or its input could not be written.
    #[error("lost contact with {program}")]
    Io {
        program: String,
        #[source]
        cause: std::io::Error,
    },
    #[error("{command} failed: {message}")]
    Failed {
        command: String,
        /// The end of the Nix command's error output.
        message: String,
    },
    #[error("{command} was stopped: {limit}")]
    Limit { command: String, limit: LimitReached },
    /// The Nix command could not be started in the sandbox, or its result is unknown.
    #[error("cannot run {command} in the sandbox: {reason}")]
    Sandbox { command: String, reason: String },
    #[error("{command} printed something unexpected: {reason}")]
    Unexpected { command: String, reason: String },
}

/// Store paths that no GC root reaches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Garbage {
    pub paths: u64,
    /// The total NAR size of the unreachable store paths, in bytes.
    pub bytes: u64,
}

/// The local store's garbage collector.
#[async_trait]
pub trait GarbageCollector: Send + Sync + 'static {
    /// The store paths that Nix could collect as garbage if these Blixard GC roots were removed.
    async fn dead(&self, without: Vec<RootName>) -> Result<Garbage, NixCommandError>;

    /// Runs a garbage collection.
    async fn collect(&self) -> Result<(), NixCommandError>;

    /// Like `dead`, but measures only the garbage in the closures of paths that have or had a Blixard GC root.
    async fn own_dead(&self, without: Vec<RootName>) -> Result<Garbage, NixCommandError>;

    /// Deletes the unreachable store paths in closures that have or had a Blixard GC root, and no others. `own_dead`
    /// measures the same paths.
    async fn collect_own(&self) -> Result<Garbage, NixCommandError>;

    /// Like `collect_own`, but keeps the sources and builds that were released within the last hour, because a plan
    /// or a failed deployment is usually followed by a deployment that needs them.
    async fn collect_stale(&self) -> Result<Garbage, NixCommandError>;

    /// The NAR size of all paths that Blixard's GC roots keep, apart from these roots. A path counts once.
    async fn kept_bytes(&self, without: Vec<RootName>) -> Option<u64>;

    /// The free space of the store's file system.
    fn free_bytes(&self) -> Option<u64>;
}

/// Why a VM's result is valid for one source only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "camelCase")]
pub enum Obstacle {
    #[error("it depends on the store path of the whole flake, as with `\"${{self}}\"` or `toString ./.`")]
    SourcePath,
    #[error("it imports from a derivation")]
    ImportFromDerivation,
    #[error("the builder could not observe which files it reads")]
    Unobserved,
}

/// Why a VM is evaluated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Miss {
    #[error("the cache is turned off")]
    Off,
    #[error("this builder has no earlier result")]
    New,
    #[error("the builder has not checked the earlier result yet")]
    Unchecked,
    #[error("the flake has too many or too large files, or a file name that is not UTF-8")]
    Unreadable,
    #[error("a file was added, removed or renamed, or its mode or link target changed")]
    Layout,
    #[error("the locked inputs or the flake's directory changed")]
    Lock,
    #[error("the flake's git state changed")]
    GitState,
    #[error("it uses `self.{0}`, which changed")]
    Attribute(String),
    #[error("{0} changed")]
    File(String),
    #[error("its derivation is no longer in the store")]
    Collected,
    #[error(transparent)]
    Obstacle(Obstacle),
}
