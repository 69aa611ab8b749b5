//! Nix: evaluating flakes, building, and querying the local store.

mod garbage;
mod guest_contents;
mod restriction;
mod vm_errors;

use std::sync::Arc;

use blixard_types::{Manifest, ManifestError, Sha256Hash, StorePath};
use serde_json::Value;

use super::BoxFuture;
use super::sandbox::LimitReached;
use crate::model::{FlakeName, FlakeNameError};
use crate::store::gc_roots::RootName;

pub use garbage::{Garbage, GarbageCollector};
pub use guest_contents::{GuestContents, ListedPath};
pub use restriction::Restriction;
pub use vm_errors::group_vm_errors;

/// A flake source that is in the local store, locked by content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockedSource {
    /// The flake's source tree in the Nix store.
    pub path: StorePath,
    /// The source tree's NAR hash, which makes the evaluation pure.
    pub nar_hash: Sha256Hash,
    /// The flake's git revision, if the tree is clean and of a git repository.
    pub rev: Option<String>,
    /// The number of Git commits up to `rev`.
    pub rev_count: Option<u64>,
    /// When the source was last changed, in seconds since the Unix epoch.
    pub last_modified: Option<u64>,
    /// The directory of `flake.nix` within the flake's source tree. Empty for the root.
    pub subdir: String,
    /// A flake lock file in the local store that is used instead of the flake's own `flake.lock`, when that does not
    /// lock all inputs.
    pub lock: Option<StorePath>,
    /// The flake's Git metadata. Present if the caller's Nix read the flake with its git fetcher.
    pub git: Option<GitTree>,
}

/// Attributes of `self` that only a flake in a git repository has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GitTree {
    /// `self.dirtyRev`: the checked-out commit with the suffix `-dirty`, if there are uncommitted changes.
    pub dirty_rev: Option<String>,
    /// Whether the Git tree includes submodules, as with `self.submodules` in a flake.
    pub submodules: bool,
}

/// Which VMs of a flake to evaluate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selection {
    /// All VMs in the flake output `microvms`, and the `nixosConfigurations` that `blixard.microvmNix` lists.
    All,
    /// Only the VMs with these attribute names.
    Named(Vec<String>),
    /// The flake's `nixosConfigurations.<name>` for each of these names, even if `blixard.microvmNix` does not list it.
    Configurations(Vec<String>),
    /// The VMs of both [`Self::Named`] and [`Self::Configurations`].
    Mixed { named: Vec<String>, configurations: Vec<String> },
}

/// The flake output that defines a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlakeOutput {
    /// The flake output `microvms`.
    Microvms,
    /// The flake output `nixosConfigurations`, for a microvm.nix guest. The VM's spec is derived from its `microvm.*`
    /// options.
    Configurations,
}

impl FlakeOutput {
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Microvms => "microvms",
            Self::Configurations => "nixosConfigurations",
        }
    }
}

/// One VM as a flake defines it, before validation.
#[derive(Debug, Clone, PartialEq)]
pub struct EvaluatedVm {
    /// The flake output that defines the VM.
    pub output: FlakeOutput,
    /// The VM's attribute name in its flake output.
    pub attribute: String,
    /// The Nix derivation of the runner, the package that starts the VM.
    pub drv: StorePath,
    /// The store path of the runner, the package that starts the VM.
    pub out: StorePath,
    /// The Nix platform that the VM is built for, such as `x86_64-linux`.
    pub system: String,
    /// The VM's `blixard` attribute; null if it has none.
    pub spec: Value,
}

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
    /// A warning or trace of the evaluation.
    Message {
        /// The text of Nix's message, without terminal colour codes.
        text: String,
    },
}

/// Receives the progress of a Nix command. It is called from the task that reads Nix's output, and must not block.
pub type ProgressSink = Arc<dyn Fn(NixProgress) + Send + Sync>;

/// The position in a user's Nix source file at which a flake evaluation failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourcePosition {
    /// The file, relative to the flake's source if it is inside it.
    pub file: String,
    /// The line number in the source file, starting at 1.
    pub line: u64,
    /// The column number in the source file, starting at 1.
    pub column: u64,
}

/// Why the evaluation of a flake failed.
#[derive(Debug, thiserror::Error)]
pub enum EvaluateError {
    /// The flake has no `microvms` output.
    #[error("the flake has no output `microvms`")]
    NoMicrovms {
        /// Some of the flake's guests, as fragments of flake references.
        existing: Vec<String>,
    },
    /// A requested VM is not defined.
    #[error("the flake has no output `{}.{attribute}`", .output.name())]
    NoSuchVm {
        /// The flake output in which the VM was not found.
        output: FlakeOutput,
        /// The attribute name of the requested VM.
        attribute: String,
        existing: Vec<String>,
    },
    /// The flake output `blixard.name` is invalid.
    #[error("the flake output `blixard.name` is {found}: {}", FlakeNameError)]
    InvalidName {
        /// The quoted value, or its type if it is not a string.
        found: String,
    },
    /// The flake output `blixard.deployment` is invalid.
    #[error("the flake output `blixard.deployment` is invalid: {problem}")]
    InvalidDeployment { problem: String },
    /// Nix reported an evaluation error.
    #[error("evaluation failed: {message}")]
    Failed {
        /// Nix's message, without colours or trace.
        message: String,
        position: Option<SourcePosition>,
        /// The first error with its stack frames, as `--show-trace` prints it. May be empty.
        trace: String,
        /// The builder's restriction (such as no network access) that caused the first evaluation error, if any.
        restriction: Option<Restriction>,
    },
    /// The evaluation needs a locked flake input that the builder node lacks and cannot fetch. The caller can upload
    /// it.
    #[error("the builder cannot fetch the input `{name}`: {reason}")]
    MissingInput {
        /// The flake input's key in `flake.lock`.
        name: String,
        /// The store path of the flake input, computed from its NAR hash.
        path: StorePath,
        /// Why the flake input could not be fetched.
        reason: String,
    },
    /// The evaluation needed a build (import from derivation), and that build was stopped.
    #[error(transparent)]
    Build(BuildError),
    /// The evaluation timed out.
    #[error("the evaluation{} was stopped: it took longer than {seconds} s", of(.vm.as_deref()))]
    TimeLimit { seconds: u64, vm: Option<String> },
    /// The evaluation exceeded its memory limit.
    #[error("the evaluation{} was stopped: it needed more than {mib} MiB of memory", of(.vm.as_deref()))]
    MemoryLimit {
        mib: u64,
        /// The flake attribute of the VM whose evaluation alone exceeds the memory limit, if known.
        vm: Option<String>,
    },
    /// The evaluation's result or messages exceeded the output limit.
    #[error("the evaluation was stopped: it printed more than {mib} MiB")]
    OutputLimit { mib: u64 },
    /// The flake's inputs could not be fetched.
    #[error("the flake's inputs could not be fetched: {message}")]
    Fetch {
        /// Nix's message, without colours or trace.
        message: String,
    },
    /// Fetching the flake's inputs timed out.
    #[error("fetching the flake's inputs was stopped: it took longer than {seconds} s")]
    FetchTimeLimit { seconds: u64 },
    /// The JSON result of the evaluation has an unexpected structure.
    #[error("cannot parse the evaluation result: {reason}")]
    Malformed { reason: String },
    /// The Nix command could not be run.
    #[error(transparent)]
    Command(#[from] NixCommandError),
}

fn of(vm: Option<&str>) -> String {
    vm.map_or_else(String::new, |vm| format!(" of {vm}"))
}

/// A Nix command that could not be run or ended in an unexpected way.
#[derive(Debug, thiserror::Error)]
pub enum NixCommandError {
    /// The Nix command could not be started.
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
    /// The Nix command failed.
    #[error("{command} failed: {message}")]
    Failed {
        /// The Nix program and its subcommand, for the error message.
        command: String,
        /// The end of the Nix command's error output.
        message: String,
    },
    /// The Nix command exceeded a limit and was killed.
    #[error("{command} was stopped: {limit}")]
    Limit {
        /// The Nix program and its subcommand, for the error message.
        command: String,
        limit: LimitReached,
    },
    /// The Nix command could not be started in the sandbox, or its result is unknown.
    #[error("cannot run {command} in the sandbox: {reason}")]
    Sandbox {
        /// The Nix program and its subcommand, for the error message.
        command: String,
        reason: String,
    },
    /// The Nix command's output could not be parsed.
    #[error("{command} printed something unexpected: {reason}")]
    Unexpected {
        /// The Nix program and its subcommand, for the error message.
        command: String,
        reason: String,
    },
}

/// The result of evaluating a flake.
#[derive(Debug, Clone, PartialEq)]
pub struct Evaluated {
    /// The selected VMs of the evaluated flake, sorted by attribute name.
    pub vms: Vec<EvaluatedVm>,
    /// The names under `nixosConfigurations`, if all VMs were selected and the flake can list them. They may include
    /// microvm.nix guests that the flake does not list and that were deployed by name.
    pub configurations: Option<Vec<String>>,
    /// The flake output `blixard.name`.
    pub name: Option<FlakeName>,
    /// The flake output `blixard.deployment.onFailure`.
    pub on_failure: blixard_types::spec::OnFailure,
}

/// What an evaluation knows before it has finished.
#[derive(Debug, Clone, PartialEq)]
pub enum PartialResult {
    /// The flake defines at least this many VMs.
    Counted(usize),
    /// These VMs can be built while others are evaluated. A VM may be reported twice, or never.
    Evaluated(Vec<EvaluatedVm>),
}

/// Receives the partial results of an evaluation, and must not block.
pub type PartialSink<'a> = &'a (dyn Fn(PartialResult) + Send + Sync);

/// Evaluates flakes in Nix's pure mode. Implementations of this trait run untrusted code.
pub trait FlakeEvaluator: Send + Sync + 'static {
    /// Evaluates the selected VMs. Afterwards their derivations are in the store.
    fn evaluate(
        &self,
        source: LockedSource,
        selection: Selection,
        progress: ProgressSink,
    ) -> BoxFuture<'_, Result<Evaluated, EvaluateError>>;

    /// Like `evaluate`, with partial results. The flake's ID must outlast its edits: batch sizes are remembered under it.
    fn evaluate_in_batches<'a>(
        &'a self,
        _flake_id: String,
        source: LockedSource,
        selection: Selection,
        progress: ProgressSink,
        _partial: PartialSink<'a>,
    ) -> BoxFuture<'a, Result<Evaluated, EvaluateError>> {
        self.evaluate(source, selection, progress)
    }

    /// The store paths of the flake's locked inputs, whether or not the store has them. Empty if the lock file
    /// cannot be read.
    fn input_paths(&self, source: &LockedSource) -> Vec<StorePath>;

    /// A hash of everything in the evaluator that can affect an evaluation's result: its Nix expression and its
    /// settings.
    fn fingerprint(&self) -> Sha256Hash;
}

/// Why a derivation was not built.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// The build of a derivation failed.
    #[error("building {drv} failed: {message}")]
    Failed {
        /// The first derivation that failed.
        drv: String,
        /// The error message that Nix printed.
        message: String,
        /// The last lines of the failed build's log.
        log_tail: Vec<String>,
    },
    /// A Nix build exceeded its time limit, or printed nothing for too long.
    #[error("building {} was stopped: {message}", .drv.as_deref().unwrap_or("a derivation"))]
    TimeLimit {
        /// The derivation whose build was stopped, if Nix names it.
        drv: Option<String>,
        /// The error message that Nix printed.
        message: String,
    },
    /// The build logs exceeded the output limit.
    #[error("the build was stopped: its logs exceed {mib} MiB")]
    OutputLimit { mib: u64 },
    /// The build was stopped, because the disk of the Nix store reached the minimum space that must stay free.
    #[error("the build was stopped: only {mib} MiB is left on the disk of the Nix store")]
    DiskFull {
        /// The free space left on the disk of the Nix store, in MiB.
        mib: u64,
    },
    /// A Nix build filled the disk of the store or of the build directory before it could be stopped.
    #[error("building {drv} failed because a disk is full: {said}")]
    NoSpace {
        drv: String,
        /// The log line that reports the full disk.
        said: String,
    },
    /// The Nix command could not be run.
    #[error(transparent)]
    Command(#[from] NixCommandError),
}

/// Why a closure cannot be listed.
#[derive(Debug, thiserror::Error)]
pub enum ClosureError {
    /// The closure's top-level path is not in the Nix store.
    #[error("{path} is not in the store")]
    NotValid { path: StorePath },
    /// The paths that the Nix database lists do not form a complete closure.
    #[error("the Nix store's records of {root} do not form a closure")]
    Manifest {
        root: StorePath,
        #[source]
        cause: ManifestError,
    },
    /// The Nix command could not be run.
    #[error(transparent)]
    Command(#[from] NixCommandError),
}

/// Why a store path does not contain a runnable program.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProgramError {
    /// The program does not exist, or is a dangling symlink.
    #[error("the program does not exist")]
    Missing,
    /// The program is a symlink to a path outside the Nix store, which other nodes may not have.
    #[error("the program links to a path outside the Nix store")]
    Elsewhere,
    /// The program's path is not a regular file, but for example a directory.
    #[error("the program is not a regular file")]
    NoFile,
    /// The file has no execute permission.
    #[error("the program is not executable")]
    NotExecutable,
}

/// Why a GC root could not be created, listed or removed.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} the garbage collector root {root}")]
pub struct RootError {
    pub action: &'static str,
    /// The path of the GC root's symlink.
    pub root: String,
    #[source]
    pub cause: std::io::Error,
}

/// Whether [`NixStore::share_root`] could protect a store path by reusing an existing GC root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sharing {
    /// The store path is protected from garbage collection.
    Shared,
    /// The existing GC root does not protect the store path. Use [`NixStore::add_roots`] instead.
    NotHeld,
}

/// The local Nix store.
pub trait NixStore: Send + Sync + 'static {
    /// Builds all outputs of these derivations, and their dependencies.
    fn build(&self, drvs: Vec<StorePath>, progress: ProgressSink) -> BoxFuture<'_, Result<(), BuildError>>;

    /// Returns the paths that the store does not have, in input order.
    fn missing(&self, paths: Vec<StorePath>) -> BoxFuture<'_, Result<Vec<StorePath>, NixCommandError>>;

    /// The NAR hash that the store has recorded for a path, `None` if it does not have the path.
    fn nar_hash(&self, path: StorePath) -> BoxFuture<'_, Result<Option<Sha256Hash>, NixCommandError>>;

    /// The closures of these store paths, in input order.
    fn closures(&self, roots: Vec<StorePath>) -> BoxFuture<'_, Result<Vec<Manifest>, ClosureError>>;

    /// Checks that the file `below`, relative to a store path, is an executable program.
    fn check_program(&self, path: StorePath, below: &'static str) -> BoxFuture<'_, Result<(), ProgramError>>;

    /// The packages and units that a runner exposes about its guest, if any. Reads only the paths in `closure`.
    fn guest_contents(
        &self,
        runner: StorePath,
        closure: Vec<StorePath>,
    ) -> BoxFuture<'_, Option<GuestContents>>;

    /// The closure of a store path: the path and everything that it references.
    fn closure(&self, root: StorePath) -> BoxFuture<'_, Result<Manifest, ClosureError>> {
        Box::pin(async move {
            let listed = self.closures(vec![root.clone()]).await?;
            listed.into_iter().next().ok_or(ClosureError::NotValid { path: root })
        })
    }

    /// Durably creates or updates a GC root. On return, the path is protected.
    fn add_root(&self, name: RootName, path: StorePath) -> BoxFuture<'_, Result<(), RootError>> {
        self.add_roots(vec![(name, path)])
    }

    /// Durably creates or updates GC roots. On return, their paths are protected. After a failure, some may exist.
    fn add_roots(&self, roots: Vec<(RootName, StorePath)>) -> BoxFuture<'_, Result<(), RootError>>;

    /// Creates GC roots for paths that may not exist yet. Each path is protected as soon as it exists. A garbage
    /// collection that is already running may not see these roots.
    fn reserve_roots(&self, roots: Vec<(RootName, StorePath)>) -> BoxFuture<'_, Result<(), RootError>>;

    /// Creates a GC root for a path that the Blixard root `holder` already protects, without spawning a process. A root
    /// that already protects the path is left unchanged. `holder` may be removed as soon as this returns, provided that
    /// it was created before this call.
    fn share_root(
        &self,
        name: RootName,
        path: StorePath,
        holder: RootName,
    ) -> BoxFuture<'_, Result<Sharing, RootError>>;

    /// Removes a GC root. Succeeds if it does not exist.
    fn remove_root(&self, name: RootName) -> BoxFuture<'_, Result<(), RootError>>;

    /// All Blixard GC roots, with their targets.
    fn roots(&self) -> BoxFuture<'_, Result<Vec<(RootName, StorePath)>, RootError>>;
}
