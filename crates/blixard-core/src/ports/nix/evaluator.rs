//! Evaluating flakes.

use async_trait::async_trait;
use blixard_model::{Sha256Hash, StorePath};
use serde_json::Value;

use super::{BuildError, NixCommandError, ProgressSink};
use crate::model::{FlakeName, FlakeNameError};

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
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FlakeOutput {
    Microvms,
    /// The flake output `nixosConfigurations`, for a microvm.nix guest. The VM's spec is derived from its `microvm.*`
    /// options.
    Configurations,
}

impl FlakeOutput {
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
    #[error("the flake has no output `microvms`")]
    NoMicrovms {
        /// Some of the flake's guests, as fragments of flake references.
        existing: Vec<String>,
    },
    #[error("the flake has no output `{}.{attribute}`", .output.name())]
    NoSuchVm { output: FlakeOutput, attribute: String, existing: Vec<String> },
    #[error("the flake output `blixard.name` is {found}: {}", FlakeNameError)]
    InvalidName {
        /// The quoted value, or its type if it is not a string.
        found: String,
    },
    #[error("the flake output `blixard.deployment` is invalid: {problem}")]
    InvalidDeployment { problem: String },
    /// `key` is the largest one, after a dot.
    #[error("{vm}: blixard{key}: the spec is too large: {bytes} bytes")]
    SpecTooLarge { vm: String, key: String, bytes: usize },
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
        reason: String,
    },
    /// The evaluation needed a build (import from derivation), and that build was stopped.
    #[error(transparent)]
    Build(BuildError),
    #[error("the evaluation{} was stopped: it took longer than {seconds} s", of(.vm.as_deref()))]
    TimeLimit { seconds: u64, vm: Option<String> },
    #[error("the evaluation{} was stopped: it needed more than {mib} MiB of memory", of(.vm.as_deref()))]
    MemoryLimit {
        mib: u64,
        /// The flake attribute of the VM whose evaluation alone exceeds the memory limit, if known.
        vm: Option<String>,
    },
    #[error("the evaluation was stopped: it printed more than {mib} MiB")]
    OutputLimit { mib: u64 },
    #[error("the flake's inputs could not be fetched: {message}")]
    Fetch {
        /// Nix's message, without colours or trace.
        message: String,
    },
    #[error("fetching the flake's inputs was stopped: it took longer than {seconds} s")]
    FetchTimeLimit { seconds: u64 },
    #[error("cannot parse the evaluation result: {reason}")]
    Malformed { reason: String },
    #[error(transparent)]
    Command(#[from] NixCommandError),
}

fn of(vm: Option<&str>) -> String {
    vm.map_or_default(|vm| format!(" of {vm}"))
}

/// The result of evaluating a flake.
#[derive(Debug, Clone, PartialEq)]
pub struct Evaluated {
    /// The selected VMs of the evaluated flake, sorted by attribute name.
    pub vms: Vec<EvaluatedVm>,
    /// The names under `nixosConfigurations`, if all VMs were selected and the flake can list them. They may include
    /// microvm.nix guests that the flake does not list and that were deployed by name.
    pub configurations: Option<Vec<String>>,
    /// The names under `microvms` and `nixosConfigurations`, if only some VMs were selected and the flake can list them.
    pub defined: Option<Vec<String>>,
    /// The flake output `blixard.name`.
    pub name: Option<FlakeName>,
    /// The flake output `blixard.deployment.onFailure`.
    pub on_failure: blixard_model::settings::OnFailure,
    /// The tenants that have a repository in the flake output `blixard.cluster`.
    pub repository_tenants: Vec<String>,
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

/// How an evaluation relates to the earlier ones of its builder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EvaluationOptions {
    /// Must outlast the flake's edits: results and batch sizes are remembered under it.
    pub flake_id: String,
    pub uses_cache: bool,
    /// Whether the result is only shown. It then need not be checked once a later evaluation has replaced it.
    pub is_preview: bool,
}

/// A result from the builder's cache.
#[derive(Debug)]
pub struct Recalled {
    pub evaluated: Evaluated,
    /// The warnings and traces of its evaluation.
    pub messages: Vec<String>,
}

/// A reused result that a later evaluation has contradicted. The evaluator no longer reuses it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StaleResult {
    pub flake_id: String,
    /// The attribute of the VM, or of its microvm.nix host.
    pub name: String,
}

/// Evaluates flakes in Nix's pure mode. Implementations of this trait run untrusted code.
#[async_trait]
pub trait FlakeEvaluator: Send + Sync + 'static {
    /// Evaluates the selected VMs. Afterwards their derivations are in the store.
    async fn evaluate(
        &self,
        source: LockedSource,
        selection: Selection,
        progress: ProgressSink,
    ) -> Result<Evaluated, EvaluateError>;

    /// Like `evaluate`, with partial results and the builder's cache.
    async fn evaluate_in_batches(
        &self,
        _options: EvaluationOptions,
        source: LockedSource,
        selection: Selection,
        progress: ProgressSink,
        _partial: PartialSink<'_>,
    ) -> Result<Evaluated, EvaluateError> {
        self.evaluate(source, selection, progress).await
    }

    /// Waits for an evaluation, and checks its results at idle priority, which makes them reusable for other sources.
    /// Call it in a loop, from one task.
    async fn check_cache(&self) -> Option<StaleResult> {
        std::future::pending().await
    }

    /// The store paths of the flake's locked inputs, whether or not the store has them. Empty if the lock file
    /// cannot be read.
    fn input_paths(&self, source: &LockedSource) -> Vec<StorePath>;

    /// The result of an earlier evaluation of exactly this source, if the builder's cache has all of it. Runs no Nix, so
    /// the store may lack its paths.
    async fn recall(
        &self,
        _options: EvaluationOptions,
        _source: LockedSource,
        _selection: Selection,
    ) -> Option<Recalled> {
        None
    }
}

/// A restriction on the builder node that made a flake evaluation fail, and that a local `nix build` may not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restriction {
    /// The flake reads the output of a derivation, during evaluation, and the builder node forbids that.
    ImportFromDerivation,
    /// The flake calls a builtin fetcher, and the evaluation has no network.
    Network,
    /// The flake needs `--impure`.
    Purity,
}
