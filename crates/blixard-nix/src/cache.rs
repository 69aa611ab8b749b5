//! The builder's own cache of evaluations, with one file per VM. `blixard_core::deploy::reuse` has the rules.
//!
//! An evaluation stores its results for exactly its source. [`check`] later makes them reusable for other sources.

mod check;
mod files;
mod opens;
mod queue;
mod tree;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use blixard_core::deploy::cache_key::cache_key;
use blixard_core::deploy::reuse::{Printed, Results, Tree};
use blixard_core::model::EvaluationKey;
use blixard_core::ports::nix::{LockedSource, Miss, NixProgress, ProgressSink};
use blixard_model::{Sha256Hash, StorePath};
use parking_lot::Mutex;

pub(crate) use self::check::Checker;
use self::files::Files;
use self::queue::{Job, Queue};
use crate::evaluate::Wanted;

/// The most bytes of messages that a result keeps.
const MESSAGES_MAX: usize = 32 << 10;

/// Stands for the source's store path in a stored message. Nix's strings cannot contain it.
const SOURCE_MARK: &str = "\0";

/// Where the builder keeps the results of evaluations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CacheOptions {
    /// Private to the daemon. Its contents can be deleted at any time.
    pub dir: PathBuf,
    pub bytes_max: u64,
}

#[derive(Debug)]
pub(crate) struct Cache {
    files: Files,
    /// Holds the copy of the source that is being checked.
    scratch: PathBuf,
    fingerprint: Sha256Hash,
    pub(crate) queue: Queue,
}

impl Cache {
    pub(crate) fn new(CacheOptions { dir, bytes_max }: CacheOptions, fingerprint: Sha256Hash) -> Arc<Self> {
        let files = Files::new(dir.join("results"), bytes_max);
        Arc::new(Self { files, scratch: dir.join("scratch"), fingerprint, queue: Queue::default() })
    }

    pub(crate) fn of_source(self: &Arc<Self>, flake_id: &str, source: &LockedSource) -> Arc<SourceCache> {
        Arc::new(SourceCache {
            cache: Arc::clone(self),
            flake_id: flake_id.to_owned(),
            key: cache_key(source, self.fingerprint),
            source: source.clone(),
            tree: OnceLock::new(),
        })
    }
}

/// The cache as it applies to one source of one flake. Its methods block.
#[derive(Debug)]
pub(crate) struct SourceCache {
    cache: Arc<Cache>,
    flake_id: String,
    source: LockedSource,
    key: EvaluationKey,
    tree: OnceLock<Option<Tree>>,
}

impl SourceCache {
    /// `subject` is the Nix text that requests the result.
    fn file(&self, subject: &str) -> Sha256Hash {
        Sha256Hash::of(format!("1 {} {:?} {subject}", self.cache.fingerprint, self.flake_id).as_bytes())
    }

    fn results(&self, subject: &str) -> Results {
        self.cache.files.read(self.file(subject))
    }

    fn update(&self, subject: &str, change: impl FnOnce(&mut Results)) {
        self.cache.files.update(self.file(subject), change);
    }

    fn tree(&self) -> Option<&Tree> {
        let read = || {
            tree::read(self.source.path.as_path()).inspect_err(
                |error| tracing::info!(flake = self.flake_id, %error, "cannot compare the flake's files"),
            )
        };
        self.tree.get_or_init(|| read().ok()).as_ref()
    }

    /// The result that an earlier evaluation of this source has used. Reads none of the source's files.
    pub(crate) fn known(&self, subject: &str) -> Option<Printed> {
        let results = self.results(subject);
        results.exact(self.key).or_else(|| results.reused(self.key)).cloned()
    }

    pub(crate) fn find(&self, subject: &str) -> Result<Printed, Miss> {
        let results = self.results(subject);
        if let Some(printed) = results.exact(self.key) {
            return Ok(printed.clone());
        }
        let printed = results.reusable(&self.source, || self.tree())?;
        self.update(subject, |results| results.add_reused(self.key, printed.clone()));
        Ok(printed.clone())
    }

    pub(crate) fn store(&self, subject: &str, printed: Printed) {
        self.update(subject, |results| results.add_exact(self.key, printed));
    }

    /// The messages of a result, with this source's path.
    pub(crate) fn messages(&self, printed: &Printed) -> impl Iterator<Item = String> {
        printed.messages.iter().map(|text| text.replace(SOURCE_MARK, self.source.path.as_str()))
    }

    /// Repeats the messages of a reused result.
    pub(crate) fn replay(&self, printed: &Printed, progress: &ProgressSink) {
        for text in self.messages(printed) {
            progress(NixProgress::Message { text });
        }
    }

    /// Ends an evaluation that has used these VMs, and queues their checks.
    pub(crate) async fn finish(self: &Arc<Self>, vms: Vec<Wanted>, is_preview: bool) {
        self.blocking(|source| source.cache.files.trim()).await;
        if vms.is_empty() {
            return;
        }
        self.cache.queue.add(self.job(vms, is_preview));
    }

    /// Queues the checks of recalled VMs again, if a restart of the daemon or a newer evaluation has dropped them.
    pub(crate) fn resume_checks(&self, vms: Vec<Wanted>, is_preview: bool) {
        self.cache.queue.resume(self.job(vms, is_preview));
    }

    fn job(&self, vms: Vec<Wanted>, is_preview: bool) -> Job {
        Job { flake_id: self.flake_id.clone(), source: self.source.clone(), vms, is_preview }
    }

    /// Runs `work` on a thread that may block. Returns `None` only while the daemon shuts down.
    pub(crate) async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Option<T> {
        let source = Arc::clone(self);
        tokio::task::spawn_blocking(move || work(&source)).await.ok()
    }
}

/// Collects the messages of one Nix process, for its results.
#[derive(Debug, Clone, Default)]
pub(crate) struct Messages(Arc<Mutex<Vec<String>>>);

impl Messages {
    /// Wraps the progress of a process that sees the flake at `source`.
    pub(crate) fn recording(&self, source: &StorePath, progress: &ProgressSink) -> ProgressSink {
        let (kept, source, progress) = (self.clone(), source.clone(), Arc::clone(progress));
        Arc::new(move |event| {
            if let NixProgress::Message { text } = &event {
                let (mut kept, text) = (kept.0.lock(), text.replace(source.as_str(), SOURCE_MARK));
                let bytes: usize = kept.iter().map(String::len).sum();
                if bytes + text.len() <= MESSAGES_MAX && !kept.contains(&text) {
                    kept.push(text);
                }
            }
            progress(event);
        })
    }

    pub(crate) fn with_result(&self, json: String) -> Printed {
        Printed { json, messages: self.0.lock().clone() }
    }
}

/// For each VM of an evaluation, why it was not reused. An evaluation restarts after it has fetched an input, so only the
/// first verdict counts.
#[derive(Debug, Default)]
pub(crate) struct Verdicts(Mutex<BTreeMap<Wanted, Verdict>>);

#[derive(Debug)]
struct Verdict {
    miss: Option<Miss>,
    /// A microvm.nix host only lists other VMs.
    is_host: bool,
}

impl Verdicts {
    pub(crate) fn add(&self, wanted: &Wanted, miss: Option<Miss>) {
        self.0.lock().entry(wanted.clone()).or_insert(Verdict { miss, is_host: false });
    }

    pub(crate) fn mark_host(&self, wanted: &Wanted) {
        self.0.lock().entry(wanted.clone()).and_modify(|verdict| verdict.is_host = true);
    }

    pub(crate) fn wanted(&self) -> Vec<Wanted> {
        self.0.lock().keys().cloned().collect()
    }

    pub(crate) fn summary(&self) -> NixProgress {
        let all = self.0.lock();
        let vms = || all.iter().filter(|(_, verdict)| !verdict.is_host);
        NixProgress::Evaluated {
            reused: vms().filter(|(_, verdict)| verdict.miss.is_none()).count() as u64,
            misses: vms().filter_map(|(vm, verdict)| Some((vm.attribute(), verdict.miss.clone()?))).collect(),
        }
    }
}
