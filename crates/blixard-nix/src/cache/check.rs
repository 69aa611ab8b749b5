//! Evaluates VMs again at idle priority, one per process.
//!
//! An evaluated VM gets a second evaluation, in a watched copy of the source that is mounted at another store path. A
//! reused VM gets an ordinary one, which must give the reused result. The stored results say what is left to do, so the
//! work can be cancelled at any time.

use std::collections::BTreeSet;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use blixard_core::deploy::reuse::{Reads, Tree, in_other_git_state};
use blixard_core::ports::nix::{
    EvaluateError, LockedSource, NixProgress, Obstacle, ProgressSink, Restriction, StaleResult,
};
use blixard_core::ports::sandbox::{Mount, MountMode};
use blixard_model::{Sha256Hash, StorePath};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::opens::Opens;
use super::queue::Job;
use super::{Cache, Messages, SourceCache, tree};
use crate::NixCli;
use crate::command::SandboxProfile;
use crate::evaluate::{FlakeCall, Process, USES_TRACE, Wanted, silent};

/// The name of the source's copy in the scratch directory.
const COPY: &str = "copy";

/// A cancelled check may still be copying when the next one starts.
static COPYING: Mutex<()> = Mutex::new(());

pub(crate) struct Checker<'a> {
    pub(crate) cli: &'a NixCli,
    pub(crate) nix: &'a Path,
    pub(crate) profile: SandboxProfile,
    pub(crate) cache: &'a Arc<Cache>,
}

/// A copy of the source, and the unrelated store path over which it is mounted.
struct StandIn {
    path: StorePath,
    nar_hash: Sha256Hash,
    directories: Vec<String>,
}

struct Run<'a> {
    checker: &'a Checker<'a>,
    cache: &'a Arc<SourceCache>,
    call: OnceCell<FlakeCall>,
    tree: &'a Tree,
    stand_in: OnceCell<StandIn>,
}

impl Checker<'_> {
    /// Checks the results of one evaluation, until the first wrong one.
    pub(crate) async fn next(&self) -> Option<StaleResult> {
        let (job, result) = self.cache.queue.work_on(|job| self.check(job)).await;
        match result {
            Ok(Some(stale)) => return Some(stale),
            Ok(None) => {}
            Err(error) => tracing::warn!(flake = job.flake_id, %error, "cannot check the cached evaluations"),
        }
        let scratch = self.cache.scratch.clone();
        drop(tokio::task::spawn_blocking(move || fs::remove_dir_all(scratch)).await);
        let waiting = self.cache.queue.remove(&job);
        tracing::info!(flake = job.flake_id, source = %job.source.path, waiting, "checked the cached evaluations");
        None
    }

    async fn check(&self, job: Job) -> io::Result<Option<StaleResult>> {
        let cache = self.cache.of_source(&job.flake_id, &job.source);
        cache.blocking(|cache| cache.tree().is_some()).await;
        let Some(tree) = cache.tree() else { return Ok(None) };
        let run =
            Run { checker: self, cache: &cache, call: OnceCell::new(), tree, stand_in: OnceCell::new() };
        for vm in &job.vms {
            run.trace(vm, &job.source).await?;
        }
        for vm in &job.vms {
            if run.was_reused_wrongly(vm).await? {
                return Ok(Some(StaleResult { flake_id: job.flake_id, name: vm.name.clone() }));
            }
        }
        if let Some(other) = in_other_git_state(&job.source) {
            for vm in &job.vms {
                run.trace(vm, &other).await?;
            }
        }
        cache.blocking(|cache| cache.cache.files.trim()).await;
        Ok(None)
    }
}

impl Run<'_> {
    /// Is prepared at its first use, so that a job with nothing left to do runs no Nix.
    async fn call(&self) -> io::Result<&FlakeCall> {
        let prepare = || self.checker.cli.flake_call(self.cache.source.clone());
        self.call.get_or_try_init(prepare).await.map_err(io::Error::other)
    }

    /// Does not wait after it has withdrawn a result, so that a cancellation cannot lose the report.
    async fn was_reused_wrongly(&self, vm: &Wanted) -> io::Result<bool> {
        let (Self { checker, cache, .. }, subject) = (self, vm.nix());
        tokio::task::yield_now().await;
        let results = cache.results(&subject);
        // Later sources may have displaced the record of the reuse.
        let reused =
            results.reused(cache.key).or_else(|| results.reusable(&cache.source, || Some(self.tree)).ok());
        let (Some(reused), None) = (reused, results.exact(cache.key)) else { return Ok(false) };
        let call = self.call().await?;
        let messages = Messages::default();
        let progress = messages.recording(&call.source.path, &silent());
        let is_wrong = match (Process { nix: checker.nix, profile: &checker.profile, call })
            .describe(vm, &progress)
            .await
        {
            Ok(json) => json != reused.json,
            Err(EvaluateError::Failed { .. }) => true,
            Err(error) => {
                skip(vm, &error);
                return Ok(false);
            }
        };
        cache.update(&subject, |results| {
            if is_wrong {
                results.distrust();
            } else {
                results.add_exact(cache.key, messages.with_result(reused.json.clone()));
            }
        });
        Ok(is_wrong)
    }

    /// Runs the second evaluation of a VM, if it needs one. `source` has the job's files, perhaps in another git state.
    async fn trace(&self, vm: &Wanted, source: &LockedSource) -> io::Result<()> {
        let (Self { checker, cache, .. }, subject) = (self, vm.nix());
        tokio::task::yield_now().await;
        let results = cache.results(&subject);
        if results.exact(cache.key).is_none() || results.is_traced(source, self.tree) {
            return Ok(());
        }
        let stand_in = self.stand_in.get_or_try_init(|| self.prepare()).await?;
        let mut call = FlakeCall {
            source: source.clone(),
            stand_in: Some(stand_in.nar_hash),
            ..self.call().await?.clone()
        };
        // A build reads the source without being observed.
        call.limits.allow_import_from_derivation = false;
        let (copy, mut profile) = (checker.cache.scratch.join(COPY), checker.profile.clone());
        let opens = Opens::watch(&copy, &stand_in.directories)?;
        profile.access.mounts.push(Mount {
            from: copy,
            to: stand_in.path.to_string().into(),
            mode: MountMode::Read,
        });

        let (messages, used) = (Messages::default(), Arc::new(Mutex::new(BTreeSet::new())));
        let progress = noting_attributes(Arc::clone(&used), messages.recording(&stand_in.path, &silent()));
        let process = Process { nix: checker.nix, profile: &profile, call: &call };
        let (result, opened) = opens.during(process.describe(vm, &progress)).await;
        // Every evaluation opens flake.nix.
        let opened = opened.filter(|opened| !opened.is_empty());
        let result = match result {
            Ok(_) if opened.is_none() => Err(Obstacle::Unobserved),
            Ok(json) => Ok(messages.with_result(json)),
            Err(EvaluateError::Failed { restriction, .. }) if opened.is_some() => match restriction {
                Some(Restriction::ImportFromDerivation) => Err(Obstacle::ImportFromDerivation),
                _ => Err(Obstacle::SourcePath),
            },
            Err(error) => {
                skip(vm, &error);
                return Ok(());
            }
        };
        let reads = Reads::new(source, self.tree, &opened.unwrap_or_default(), &used.lock());
        cache.update(&subject, |results| results.add_traced(cache.key, reads, result));
        Ok(())
    }

    async fn prepare(&self) -> io::Result<StandIn> {
        let (scratch, marker) = (&self.checker.cache.scratch, "source");
        let copied = self.cache.blocking(move |cache| {
            let (_copying, scratch) = (COPYING.lock(), &cache.cache.scratch);
            drop(fs::remove_dir_all(scratch));
            fs::DirBuilder::new().recursive(true).mode(0o700).create(scratch.join(marker))?;
            fs::write(scratch.join(marker).join("blixard-stand-in"), "")?;
            tree::copy(cache.source.path.as_path(), &scratch.join(COPY))
        });
        let directories = copied.await.ok_or(io::ErrorKind::Interrupted)??;
        let queries = self.checker.cli.queries();
        let path = queries.add(&scratch.join(marker)).await.map_err(io::Error::other)?;
        let nar_hash = queries.nar_hash(&path).await.map_err(io::Error::other)?;
        Ok(StandIn { path, nar_hash, directories })
    }
}

/// Moves the traces that name a used attribute of `self` from the messages to `used`.
fn noting_attributes(used: Arc<Mutex<BTreeSet<String>>>, progress: ProgressSink) -> ProgressSink {
    Arc::new(move |event| {
        if let NixProgress::Message { text } = &event
            && let Some(name) = text.strip_prefix("trace: ").and_then(|text| text.strip_prefix(USES_TRACE))
        {
            used.lock().insert(name.to_owned());
        } else {
            progress(event);
        }
    })
}

/// A limit or a failed command says nothing about the VM's result. The next evaluation queues the check again.
fn skip(vm: &Wanted, error: &EvaluateError) {
    tracing::info!(vm = vm.attribute(), %error, "skipped the check of a cached evaluation");
}
