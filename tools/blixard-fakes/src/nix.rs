//! A fake Nix: an in-memory store and an evaluator with scripted results. Passes the same [`contract`] as the adapter.

pub mod contract;
mod store;
pub mod upload_spool_contract;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::ports::BoxFuture;
use blixard_core::ports::nix::{
    BuildError, ClosureError, EvaluateError, Evaluated, EvaluatedVm, EvaluationOptions, FlakeEvaluator,
    FlakeOutput, GuestContents, LockedSource, NixCommandError, NixProgress, NixStore, PartialSink,
    ProgramError, ProgressSink, Recalled, RootError, Selection, Sharing, SourcePosition,
};
use blixard_core::ports::sources::{ContentSource, IncomingSource, TakeError, UploadSpool};
use blixard_core::store::gc_roots::RootName;
use blixard_model::{Manifest, PathRecord, Sha256Hash, StorePath};
use parking_lot::{Mutex, MutexGuard};
use store::{Recipe, Store};

pub use store::{fake_hash, fake_store_path};

/// A VM of a fake flake, and what building it produces.
#[derive(Debug, Clone, PartialEq)]
pub struct FakeVm {
    /// The evaluation result.
    pub vm: EvaluatedVm,
    /// The runner's references. A build creates missing ones.
    pub needs: Vec<StorePath>,
    /// Relative paths of the runner's files.
    pub files: Vec<String>,
}

impl FakeVm {
    /// A VM whose runner has `bin/microvm-run` and one reference.
    pub fn new(attribute: &str, spec: serde_json::Value) -> Self {
        Self::version(attribute, "1", spec)
    }

    /// Each version has a different runner.
    pub fn version(attribute: &str, version: &str, spec: serde_json::Value) -> Self {
        let label = format!("{attribute}-{version}");
        let vm = EvaluatedVm {
            output: FlakeOutput::Microvms,
            attribute: attribute.to_owned(),
            drv: fake_store_path(&format!("{label}.drv")),
            out: fake_store_path(&label),
            system: "x86_64-linux".to_owned(),
            spec,
        };
        Self {
            vm,
            needs: vec![fake_store_path(&format!("{label}-kernel"))],
            files: vec!["bin/microvm-run".to_owned()],
        }
    }
}

/// The evaluation result of a fake flake.
#[derive(Debug, Clone, PartialEq)]
pub enum FakeFlake {
    Vms(Vec<FakeVm>),
    /// No output `microvms`.
    NoMicrovms,
    /// An evaluation error.
    Fails {
        message: String,
        position: Option<SourcePosition>,
    },
}

/// Clones share state.
#[derive(Debug, Clone, Default)]
pub struct FakeNix {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    flakes: BTreeMap<StorePath, FakeFlake>,
    inputs: BTreeMap<StorePath, Vec<StorePath>>,
    store: Store,
    evaluations: usize,
    results: Vec<(StorePath, Selection, Evaluated)>,
    builds: Vec<StorePath>,
}

impl FakeNix {
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a flake with this evaluation result to the store, and returns its source.
    pub fn add_flake(&self, name: &str, flake: FakeFlake) -> LockedSource {
        let path = fake_store_path(name);
        let record = record(&path, &[]);
        let nar_hash = record.nar_hash;
        let mut state = self.state();
        state.store.put(record, &[]);
        state.flakes.insert(path.clone(), flake);
        LockedSource {
            path,
            nar_hash,
            rev: None,
            rev_count: None,
            last_modified: None,
            subdir: String::new(),
            lock: None,
            git: None,
        }
    }

    /// Adds a locked input to a flake, without fetching it into the store.
    pub fn add_input(&self, source: &LockedSource, input: &StorePath) {
        self.state().inputs.entry(source.path.clone()).or_default().push(input.clone());
    }

    /// Puts a path into the store, as if it had been copied there.
    pub fn add_path(&self, path: &StorePath, references: &[StorePath], files: &[&str]) {
        let files: Vec<String> = files.iter().map(|file| (*file).to_owned()).collect();
        self.state().store.put(record(path, references), &files);
    }

    /// Adds a path with this record.
    pub fn add_record(&self, record: PathRecord) {
        self.state().store.put(record, &[]);
    }

    /// Makes each later build of a derivation fail.
    pub fn fail_build(&self, drv: &StorePath, message: &str, log_tail: &[&str]) {
        let recipe = Recipe::Fails {
            message: message.to_owned(),
            log_tail: log_tail.iter().map(|line| (*line).to_owned()).collect(),
        };
        self.state().store.recipes.insert(drv.clone(), recipe);
    }

    /// Makes each later removal of a root fail.
    pub fn keep_roots(&self) {
        self.state().store.keeps_roots = true;
    }

    /// Removes and returns the paths that no root references.
    pub fn collect_garbage(&self) -> BTreeSet<StorePath> {
        self.state().store.collect_garbage()
    }

    /// Returns the number of evaluations.
    pub fn evaluations(&self) -> usize {
        self.state().evaluations
    }

    /// Returns the built derivations in order.
    pub fn builds(&self) -> Vec<StorePath> {
        self.state().builds.clone()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    fn evaluate(&mut self, source: &StorePath, selection: Selection) -> Result<Evaluated, EvaluateError> {
        self.evaluations += 1;
        let vms = match self.flakes.get(source) {
            Some(FakeFlake::Vms(vms)) => vms.clone(),
            Some(FakeFlake::NoMicrovms) | None => {
                return Err(EvaluateError::NoMicrovms { existing: Vec::new() });
            }
            Some(FakeFlake::Fails { message, position }) => {
                return Err(EvaluateError::Failed {
                    message: message.clone(),
                    position: position.clone(),
                    trace: String::new(),
                    restriction: None,
                });
            }
        };
        let configurations = vms.iter().filter(|fake| fake.vm.output == FlakeOutput::Configurations);
        let configurations = configurations.map(|fake| fake.vm.attribute.clone()).collect();
        let configurations = (selection == Selection::All).then_some(configurations);
        let defined =
            (selection != Selection::All).then(|| vms.iter().map(|fake| fake.vm.attribute.clone()).collect());
        let mut chosen = choose(vms, selection)?;
        chosen.sort_by(|a, b| a.vm.attribute.cmp(&b.vm.attribute));
        for fake in &chosen {
            self.store.instantiate(fake);
        }
        Ok(Evaluated {
            vms: chosen.into_iter().map(|fake| fake.vm).collect(),
            configurations,
            defined,
            name: None,
            on_failure: blixard_model::settings::OnFailure::default(),
            repository_tenants: Vec::new(),
        })
    }

    /// Like `--keep-going`: builds as much as possible and returns the first failure.
    fn build(&mut self, drvs: &[StorePath], progress: &ProgressSink) -> Result<(), BuildError> {
        let expected = drvs.len() as u64;
        let mut first_failure = Ok(());
        for (done, drv) in (1..).zip(drvs) {
            progress(NixProgress::BuildStarted { drv: drv.to_string() });
            self.builds.push(drv.clone());
            first_failure = first_failure.and(self.store.build(drv));
            progress(NixProgress::Builds { done, expected });
        }
        first_failure
    }
}

/// `Selection::Configurations` only matches VMs from that output.
fn choose(vms: Vec<FakeVm>, selection: Selection) -> Result<Vec<FakeVm>, EvaluateError> {
    let (output, names) = match selection {
        Selection::All => return Ok(vms),
        Selection::Named(names) => (FlakeOutput::Microvms, names),
        Selection::Configurations(names) => (FlakeOutput::Configurations, names),
        Selection::Mixed { named, configurations } => {
            let mut chosen = choose(vms.clone(), Selection::Named(named))?;
            chosen.extend(choose(vms, Selection::Configurations(configurations))?);
            chosen.sort_by(|a, b| a.vm.attribute.cmp(&b.vm.attribute));
            chosen.dedup_by(|a, b| a.vm == b.vm);
            return Ok(chosen);
        }
    };
    let is_of = |fake: &FakeVm| output == FlakeOutput::Microvms || fake.vm.output == output;
    let missing = |name: &&String| !vms.iter().any(|fake| is_of(fake) && fake.vm.attribute == **name);
    if let Some(attribute) = names.iter().find(missing).cloned() {
        return Err(EvaluateError::NoSuchVm { output, attribute, existing: Vec::new() });
    }
    Ok(vms.into_iter().filter(|fake| is_of(fake) && names.contains(&fake.vm.attribute)).collect())
}

/// Returns a deterministic record for a path.
fn record(path: &StorePath, references: &[StorePath]) -> PathRecord {
    PathRecord {
        path: path.clone(),
        nar_hash: fake_hash(path.basename()),
        nar_size: 1000 + path.basename().len() as u64,
        references: references.iter().cloned().collect(),
    }
}

fn ready<'a, T: Send + 'a>(value: T) -> BoxFuture<'a, T> {
    Box::pin(std::future::ready(value))
}

#[async_trait]
impl FlakeEvaluator for FakeNix {
    async fn evaluate(
        &self,
        source: LockedSource,
        selection: Selection,
        _progress: ProgressSink,
    ) -> Result<Evaluated, EvaluateError> {
        self.state().evaluate(&source.path, selection)
    }

    async fn evaluate_in_batches(
        &self,
        options: EvaluationOptions,
        source: LockedSource,
        selection: Selection,
        _progress: ProgressSink,
        _partial: PartialSink<'_>,
    ) -> Result<Evaluated, EvaluateError> {
        let mut state = self.state();
        let result = state.evaluate(&source.path, selection.clone());
        if let Ok(evaluated) = &result
            && options.uses_cache
        {
            state.results.push((source.path, selection, evaluated.clone()));
        }
        result
    }

    fn input_paths(&self, source: &LockedSource) -> Vec<StorePath> {
        self.state().inputs.get(&source.path).cloned().unwrap_or_default()
    }

    async fn recall(
        &self,
        options: EvaluationOptions,
        source: LockedSource,
        selection: Selection,
    ) -> Option<Recalled> {
        if !options.uses_cache {
            return None;
        }
        let state = self.state();
        let known =
            state.results.iter().find(|(path, selected, _)| *path == source.path && *selected == selection);
        known.map(|(.., evaluated)| Recalled { evaluated: evaluated.clone(), messages: Vec::new() })
    }
}

#[async_trait]
impl NixStore for FakeNix {
    async fn build(&self, drvs: Vec<StorePath>, progress: ProgressSink) -> Result<(), BuildError> {
        self.state().build(&drvs, &progress)
    }

    async fn missing(&self, paths: Vec<StorePath>) -> Result<Vec<StorePath>, NixCommandError> {
        let state = self.state();
        let missing = paths.into_iter().filter(|path| !state.store.has(path)).collect();
        Ok(missing)
    }

    async fn nar_hash(&self, path: StorePath) -> Result<Option<Sha256Hash>, NixCommandError> {
        Ok(self.state().store.nar_hash(&path))
    }

    async fn closures(&self, roots: Vec<StorePath>) -> Result<Vec<Manifest>, ClosureError> {
        let state = self.state();
        roots.into_iter().map(|root| state.store.closure(root)).collect()
    }

    async fn check_program(&self, path: StorePath, below: &'static str) -> Result<(), ProgramError> {
        let is_there = self.state().store.has_file(&path, below);
        if is_there { Ok(()) } else { Err(ProgramError::Missing) }
    }

    async fn guest_contents(&self, _: StorePath, _: Vec<StorePath>) -> Option<GuestContents> {
        None
    }

    async fn add_roots(&self, roots: Vec<(RootName, StorePath)>) -> Result<(), RootError> {
        let store = &mut self.state().store;
        roots.into_iter().try_for_each(|(name, path)| store.add_root(name, path))
    }

    async fn reserve_roots(&self, roots: Vec<(RootName, StorePath)>) -> Result<(), RootError> {
        let store = &mut self.state().store;
        roots.into_iter().try_for_each(|(name, path)| store.reserve_root(name, path))
    }

    async fn share_root(
        &self,
        name: RootName,
        path: StorePath,
        holder: RootName,
    ) -> Result<Sharing, RootError> {
        self.state().store.share_root(name, path, &holder)
    }

    async fn remove_root(&self, name: RootName) -> Result<(), RootError> {
        self.state().store.remove_root(&name)
    }

    async fn roots(&self) -> Result<Vec<(RootName, StorePath)>, RootError> {
        let roots = self.state().store.roots.clone();
        Ok(roots.into_iter().collect())
    }
}

/// Maximum size of an upload, in bytes.
pub const FAKE_UPLOAD_MAX: usize = 1 << 20;

struct Incoming {
    nix: FakeNix,
    source: ContentSource,
    nar: Vec<u8>,
}

#[async_trait]
impl UploadSpool for FakeNix {
    async fn take(&self, source: ContentSource) -> Result<Box<dyn IncomingSource>, TakeError> {
        let incoming: Box<dyn IncomingSource> =
            Box::new(Incoming { nix: self.clone(), source, nar: Vec::new() });
        Ok(incoming)
    }
}

#[async_trait]
impl IncomingSource for Incoming {
    async fn piece(&mut self, bytes: &[u8]) -> Result<(), TakeError> {
        self.nar.extend_from_slice(bytes);
        if self.nar.len() > FAKE_UPLOAD_MAX {
            let (path, mib) = (self.source.path().clone(), (FAKE_UPLOAD_MAX >> 20) as u64);
            return Err(TakeError::TooLarge { path, mib });
        }
        Ok(())
    }

    fn finish(self: Box<Self>) -> BoxFuture<'static, Result<(), TakeError>> {
        let (wanted, found) = (self.source.nar_hash(), Sha256Hash::of(&self.nar));
        let path = self.source.path().clone();
        if wanted != found {
            return ready(Err(TakeError::WrongHash { path, wanted, found }));
        }
        let nar_size = self.nar.len() as u64;
        self.nix.add_record(PathRecord { path, nar_hash: found, nar_size, references: [].into() });
        ready(Ok(()))
    }
}

#[cfg(test)]
mod tests;
