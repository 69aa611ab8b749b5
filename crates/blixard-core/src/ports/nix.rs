//! Nix: evaluating flakes, building, and querying the local store.

mod evaluator;
mod garbage;
mod guest_contents;
mod miss;
mod store;
mod vm_errors;

use std::sync::Arc;

use super::sandbox::LimitReached;

pub use evaluator::{
    EvaluateError, Evaluated, EvaluatedVm, EvaluationOptions, FlakeEvaluator, FlakeOutput, GitTree,
    LockedSource, PartialResult, PartialSink, Recalled, Restriction, Selection, SourcePosition, StaleResult,
};
pub use garbage::{Garbage, GarbageCollector};
pub use guest_contents::{GuestContents, ListedPath};
pub use miss::{Miss, Obstacle};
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
