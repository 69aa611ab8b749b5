//! Implements the core's traits for Nix operations with the Nix command line. Each method delegates to another module
//! of this crate.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::deploy::batches::{BatchHistory, BatchSizer};
use blixard_core::ports::nix::{
    BuildError, ClosureError, EvaluateError, Evaluated, EvaluationOptions, FlakeEvaluator, Garbage,
    GarbageCollector, GuestContents, LockedSource, NixCommandError, NixStore, PartialSink, ProgramError,
    ProgressSink, Recalled, RootError, Selection, Sharing, StaleResult,
};
use blixard_core::ports::sandbox::{Access, Limits, Network, Sandbox};
use blixard_core::ports::sources::{ContentSource, IncomingSource, TakeError, UploadSpool};
use blixard_core::store::gc_roots::RootName;
use blixard_model::{Manifest, STORE_DIR, Sha256Hash, StorePath};
use parking_lot::Mutex;

use crate::build::{self, Client};
use crate::cache::{Cache, CacheOptions, Checker, Verdicts};
use crate::caches::Caches;
use crate::command::{STDOUT_MAX, SandboxProfile};
use crate::evaluate::{self, Evaluation, FlakeCall, Process};
use crate::inputs::{self, Fetcher};
use crate::query::StoreQueries;
use crate::released::ReleasedPaths;
use crate::roots::{RootsDir, hold};
use crate::upload_spool::{SpoolRoot, space};
use crate::{closure, garbage, outputs};

/// Default directory for GC roots. Symlinks below `gcroots` are roots without being registered.
pub const DEFAULT_ROOTS: &str = "/nix/var/nix/gcroots/blixard";

/// Default directory for the flake sources that clients are uploading.
const DEFAULT_UPLOADS: &str = "/var/lib/blixard/uploads";

/// Options for [`NixCli`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NixCliOptions {
    /// Path of `nix`. Looked up in `PATH` if it has no slash.
    pub nix: PathBuf,
    /// Path of the `nix-store` program, resolved like that of `nix`.
    pub nix_store: PathBuf,
    /// Directory for GC roots. Must be below Nix's `gcroots`.
    pub roots: PathBuf,
    /// Directory for the flake sources that clients are uploading, private to the daemon.
    pub uploads: PathBuf,
    /// Directory that records the targets of removed GC roots. Must not be below Nix's `gcroots`.
    pub released: Option<PathBuf>,
    /// A Nix configuration file for fetching flake inputs, for example with access tokens. The sandbox's user does not
    /// need permission to read it.
    pub fetch_conf: Option<PathBuf>,
    /// Without it, every evaluation evaluates all its VMs.
    pub cache: Option<CacheOptions>,
    pub sources: SourceLimits,
    pub evaluation: EvaluationLimits,
    pub builds: BuildLimits,
}

/// Limits for a flake's sources.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceLimits {
    /// Maximum size of an uploaded source, in bytes.
    pub upload_max: u64,
    /// Time to fetch the inputs of one flake, in seconds.
    pub fetch_s: u64,
}

/// Limits for one flake evaluation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EvaluationLimits {
    /// Maximum number of concurrent Nix processes. By default it depends on the cores and the available memory.
    pub jobs: Option<usize>,
    /// Timeout of one Nix process, in seconds.
    pub time_s: u64,
    /// Memory limit of one Nix process, in bytes.
    pub memory_max: u64,
    /// Maximum size in bytes of an evaluation's result, and of its messages.
    pub output_max: u64,
    pub allow_import_from_derivation: bool,
    pub allow_network: bool,
    /// Nix code that changes each VM: the argument `adapter` of `evaluate.nix`.
    pub adapter: Option<String>,
}

/// Limits for the builds of one deployment. Memory is limited by nix-daemon's own unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BuildLimits {
    /// Build timeout per derivation, in seconds; 0 disables it.
    pub timeout_s: u64,
    /// Seconds after which a build that prints no output is aborted; 0 disables this timeout.
    pub max_silent_s: u64,
    /// Maximum total size of the build logs, in bytes.
    pub log_max: u64,
    /// Maximum number of concurrent builds. Defaults to nix-daemon's setting.
    pub max_jobs: Option<u64>,
    /// Number of CPU cores per build. Defaults to nix-daemon's setting.
    pub cores: Option<u64>,
}

impl Default for SourceLimits {
    fn default() -> Self {
        Self { upload_max: 4096 << 20, fetch_s: 900 }
    }
}

impl Default for EvaluationLimits {
    fn default() -> Self {
        Self {
            jobs: None,
            time_s: 300,
            memory_max: 4096 << 20,
            output_max: 16 << 20,
            allow_import_from_derivation: true,
            allow_network: false,
            adapter: None,
        }
    }
}

impl Default for BuildLimits {
    fn default() -> Self {
        Self { timeout_s: 14_400, max_silent_s: 3_600, log_max: 128 << 20, max_jobs: None, cores: None }
    }
}

/// Memory limit in bytes of the Nix client that requests builds. It holds the whole derivation graph in memory.
const CLIENT_MEMORY_MAX: u64 = 2 << 30;

/// Maximum number of threads of a Nix process and of the fetchers that it starts, such as `git`.
const CLIENT_TASKS_MAX: u64 = 128;

impl Default for NixCliOptions {
    fn default() -> Self {
        Self {
            nix: PathBuf::from("nix"),
            nix_store: PathBuf::from("nix-store"),
            roots: PathBuf::from(DEFAULT_ROOTS),
            uploads: PathBuf::from(DEFAULT_UPLOADS),
            released: None,
            fetch_conf: None,
            cache: None,
            sources: SourceLimits::default(),
            evaluation: EvaluationLimits::default(),
            builds: BuildLimits::default(),
        }
    }
}

/// Evaluates flakes and manages the local store through the Nix command line. Needs a tokio runtime.
#[derive(Debug, Clone)]
pub struct NixCli {
    nix: PathBuf,
    nix_store: PathBuf,
    roots: RootsDir,
    released: ReleasedPaths,
    spool: Arc<SpoolRoot>,
    fetching: SandboxProfile,
    evaluation: SandboxProfile,
    evaluation_limits: EvaluationLimits,
    batch_history: Arc<Mutex<BatchHistory>>,
    cache: Option<Arc<Cache>>,
    client: SandboxProfile,
    builds: BuildLimits,
}

impl NixCli {
    /// Creates the Nix interface without any I/O: programs and directories are resolved on first use. Flake evaluations
    /// and the Nix processes that request builds run in `sandbox`.
    pub fn new(options: NixCliOptions, sandbox: &Arc<dyn Sandbox>) -> Self {
        let evaluation = Limits {
            time_ms: options.evaluation.time_s.saturating_mul(1000),
            memory_max: options.evaluation.memory_max,
            tasks_max: CLIENT_TASKS_MAX,
            stdout_max: options.evaluation.output_max,
            stderr_max: options.evaluation.output_max,
        };
        let client = Limits {
            // The build as a whole has no time limit: Nix enforces a timeout per derivation, and the number of
            // derivations is unknown.
            time_ms: u64::MAX,
            memory_max: CLIENT_MEMORY_MAX,
            tasks_max: CLIENT_TASKS_MAX,
            stdout_max: STDOUT_MAX as u64,
            stderr_max: options.builds.log_max,
        };
        let fetching = Limits {
            time_ms: options.sources.fetch_s.saturating_mul(1000),
            stderr_max: options.evaluation.output_max,
            ..client
        };
        let profile = |purpose, network, limits| SandboxProfile {
            sandbox: Arc::clone(sandbox),
            purpose,
            network,
            conf: None,
            limits,
            access: Access::default(),
        };
        let network = if options.evaluation.allow_network { Network::Host } else { Network::None };
        Self {
            spool: Arc::new(SpoolRoot::new(options.nix.clone(), options.uploads, options.sources.upload_max)),
            nix: options.nix,
            nix_store: options.nix_store,
            roots: RootsDir::new(options.roots),
            released: ReleasedPaths(options.released),
            fetching: SandboxProfile {
                conf: options.fetch_conf,
                ..profile("fetch", Network::Host, fetching)
            },
            evaluation: profile("evaluate", network, evaluation),
            cache: options.cache.map(|cache| Cache::new(cache, evaluate::fingerprint(&options.evaluation))),
            evaluation_limits: options.evaluation,
            batch_history: Arc::default(),
            client: profile("build", Network::None, client),
            builds: options.builds,
        }
    }

    /// Removes the partly uploaded flake sources that a previous daemon left behind. Call it before the first upload
    /// starts.
    pub fn sweep_uploads(&self) {
        self.spool.sweep();
        self.released.prune();
    }

    pub(crate) fn queries(&self) -> StoreQueries<'_> {
        StoreQueries::new(&self.nix_store)
    }

    async fn delete_closures(&self, released: Vec<StorePath>) -> Result<Garbage, NixCommandError> {
        if released.is_empty() {
            return Ok(Garbage::default());
        }
        let (paths, garbage) = garbage::own_dead(self.queries(), self.roots.path(), &[], released).await?;
        self.queries().delete_all(&paths).await?;
        self.released.prune();
        Ok(garbage)
    }

    pub(crate) async fn flake_call(&self, source: LockedSource) -> Result<FlakeCall, NixCommandError> {
        let lock_hash = match &source.lock {
            Some(lock) => Some(self.queries().nar_hash(lock).await?),
            None => None,
        };
        Ok(FlakeCall {
            inputs: inputs::of(&source),
            source,
            lock_hash,
            stand_in: None,
            limits: self.evaluation_limits.clone(),
            builds: self.builds.clone(),
            caches: Caches::of_machine(&self.nix).await,
        })
    }

    /// Creates the fetcher of Git repositories, which shares the sandboxes for inputs and evaluations.
    pub fn git(&self) -> crate::Git {
        crate::Git {
            nix: self.nix.clone(),
            fetching: self.fetching.clone(),
            evaluation: self.evaluation.clone(),
        }
    }
}

#[async_trait]
impl FlakeEvaluator for NixCli {
    async fn evaluate(
        &self,
        source: LockedSource,
        selection: Selection,
        progress: ProgressSink,
    ) -> Result<Evaluated, EvaluateError> {
        let options =
            EvaluationOptions { flake_id: source.path.to_string(), uses_cache: false, is_preview: true };
        self.evaluate_in_batches(options, source, selection, progress, &drop).await
    }

    async fn evaluate_in_batches(
        &self,
        EvaluationOptions { flake_id, uses_cache, is_preview }: EvaluationOptions,
        source: LockedSource,
        selection: Selection,
        progress: ProgressSink,
        partial: PartialSink<'_>,
    ) -> Result<Evaluated, EvaluateError> {
        let history = || self.batch_history.lock();
        let fresh = BatchSizer::new(evaluate::jobs(&self.evaluation_limits), self.evaluation.limits.time_ms);
        let sizer = history().recall(&flake_id, fresh);
        let _pause = self.cache.as_ref().map(|cache| cache.queue.pause());
        let cache = match &self.cache {
            Some(cache) if uses_cache => Some(cache.of_source(&flake_id, &source)),
            _ => None,
        };
        let verdicts = Verdicts::default();
        let call = self.flake_call(source).await?;
        let progress = evaluate::filtered(progress, call.caches.clone());
        let mut fetcher = Fetcher::new(&self.nix, &self.fetching, self.queries());
        // Each flake input is fetched at most once, so the loop ends.
        let mut unfetched = call.inputs.clone();
        loop {
            let evaluation = Evaluation {
                process: Process { nix: &self.nix, profile: &self.evaluation, call: &call },
                queries: self.queries(),
                cache: cache.as_ref(),
                verdicts: &verdicts,
                sizer: sizer.clone().into(),
                partial,
                result_bytes: 0.into(),
            };
            let result = evaluation.run(selection.clone(), &progress).await;
            if result.is_ok() {
                history().remember(flake_id.clone(), evaluation.sizer().clone());
                progress(verdicts.summary());
            }
            // The VMs that were evaluated before a failure are worth reusing too.
            if let Some(cache) = &cache {
                cache.finish(verdicts.wanted(), is_preview || result.is_err()).await;
            }
            let Err(EvaluateError::MissingInput { path, .. }) = &result else { return result };
            let Some(at) = unfetched.iter().position(|input| input.path == *path) else { return result };
            fetcher.fetch(&unfetched.swap_remove(at), &progress).await?;
        }
    }

    async fn check_cache(&self) -> Option<StaleResult> {
        let Some(cache) = &self.cache else { return std::future::pending().await };
        let access = Access { is_background: true, ..Access::default() };
        let profile = SandboxProfile { purpose: "check", access, ..self.evaluation.clone() };
        Checker { cli: self, nix: &self.nix, profile, cache }.next().await
    }

    fn input_paths(&self, source: &LockedSource) -> Vec<StorePath> {
        inputs::of(source).into_iter().map(|input| input.path).collect()
    }

    async fn recall(
        &self,
        EvaluationOptions { flake_id, uses_cache, is_preview }: EvaluationOptions,
        source: LockedSource,
        selection: Selection,
    ) -> Option<Recalled> {
        if !uses_cache {
            return None;
        }
        let cache = self.cache.as_ref()?.of_source(&flake_id, &source);
        cache.blocking(move |cache| evaluate::recall(cache, selection, is_preview)).await?
    }
}

#[async_trait]
impl UploadSpool for NixCli {
    async fn take(&self, source: ContentSource) -> Result<Box<dyn IncomingSource>, TakeError> {
        self.spool.take(source).await
    }
}

#[async_trait]
impl NixStore for NixCli {
    async fn build(&self, drvs: Vec<StorePath>, progress: ProgressSink) -> Result<(), BuildError> {
        let caches = &Caches::of_machine(&self.nix).await;
        let client = Client { nix: &self.nix, profile: &self.client, limits: &self.builds, caches };
        build::build(client, self.queries(), drvs, &progress).await
    }

    async fn missing(&self, paths: Vec<StorePath>) -> Result<Vec<StorePath>, NixCommandError> {
        self.queries().missing(paths).await
    }

    async fn nar_hash(&self, path: StorePath) -> Result<Option<Sha256Hash>, NixCommandError> {
        match self.queries().nar_hash(&path).await {
            Ok(hash) => Ok(Some(hash)),
            Err(error) => match self.queries().has(&path).await {
                Ok(false) => Ok(None),
                Ok(true) | Err(_) => Err(error),
            },
        }
    }

    async fn closures(&self, roots: Vec<StorePath>) -> Result<Vec<Manifest>, ClosureError> {
        closure::closures(self.queries(), roots).await
    }

    async fn check_program(&self, path: StorePath, below: &'static str) -> Result<(), ProgramError> {
        outputs::check_program(&path, below).await
    }

    async fn guest_contents(&self, runner: StorePath, closure: Vec<StorePath>) -> Option<GuestContents> {
        crate::guest_contents::read(runner, closure).await
    }

    async fn add_roots(&self, roots: Vec<(RootName, StorePath)>) -> Result<(), RootError> {
        let paths: Vec<StorePath> = roots.iter().map(|(_, path)| path.clone()).collect();
        // An error that affects all GC roots is reported under the name of the first one.
        let first = roots.first().map_or_default(|(name, _)| name.0.clone());
        let refused = |cause| self.roots.error("add", &first, cause);
        let missing =
            self.queries().missing(paths.clone()).await.map_err(io::Error::other).map_err(refused)?;
        if let Some((name, path)) = roots.iter().find(|(_, path)| missing.first() == Some(path)) {
            let gone = io::Error::new(io::ErrorKind::NotFound, format!("{path} is not in the store"));
            return Err(self.roots.error("add", &name.0, gone));
        }
        self.roots.add(roots).await?;
        hold(&self.nix, &paths).await.map_err(refused)
    }

    async fn reserve_roots(&self, roots: Vec<(RootName, StorePath)>) -> Result<(), RootError> {
        self.roots.add(roots).await
    }

    async fn share_root(
        &self,
        name: RootName,
        path: StorePath,
        holder: RootName,
    ) -> Result<Sharing, RootError> {
        self.roots.share(name, path, holder).await
    }

    async fn remove_root(&self, name: RootName) -> Result<(), RootError> {
        self.roots.release(name, self.released.clone()).await
    }

    async fn roots(&self) -> Result<Vec<(RootName, StorePath)>, RootError> {
        self.roots.list().await
    }
}

#[async_trait]
impl GarbageCollector for NixCli {
    async fn dead(&self, without: Vec<RootName>) -> Result<Garbage, NixCommandError> {
        garbage::dead(self.queries(), self.roots.path(), &without).await
    }

    async fn collect(&self) -> Result<(), NixCommandError> {
        self.queries().collect().await?;
        self.released.prune();
        Ok(())
    }

    async fn own_dead(&self, without: Vec<RootName>) -> Result<Garbage, NixCommandError> {
        let (_, garbage) =
            garbage::own_dead(self.queries(), self.roots.path(), &without, self.released.list()).await?;
        Ok(garbage)
    }

    async fn collect_own(&self) -> Result<Garbage, NixCommandError> {
        self.delete_closures(self.released.list()).await
    }

    async fn collect_stale(&self) -> Result<Garbage, NixCommandError> {
        self.delete_closures(self.released.stale()).await
    }

    async fn kept_bytes(&self, without: Vec<RootName>) -> Option<u64> {
        let roots = self.roots.list().await.ok()?.into_iter().filter(|(name, _)| !without.contains(name));
        let kept = garbage::kept_bytes(self.queries(), roots.map(|(_, path)| path).collect());
        kept.await.inspect_err(|error| tracing::warn!(%error, "cannot measure the kept closures")).ok()
    }

    fn free_bytes(&self) -> Option<u64> {
        space(Path::new(STORE_DIR)).ok().map(|space| space.free)
    }
}
