//! Evaluates the VMs of a flake.
//!
//! Runs Nix, and finds the VMs that cause a failure. Out of scope: validating specs.

mod call;
mod expression;
mod messages;
mod outcome;
mod parallel;
mod printed;
mod process;
mod reuse;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use blixard_core::deploy::batches::BatchSizer;
use blixard_core::ports::nix::{
    EvaluateError, Evaluated, EvaluatedVm, FlakeOutput, NixCommandError, NixProgress, PartialResult,
    PartialSink, ProgressSink, Selection,
};
use blixard_model::nix_string;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::cache::{Messages, SourceCache, Verdicts};
use crate::internal_json::Interpreter;
use crate::outputs;
use crate::query::StoreQueries;
use expression::{Listing, naming};
use outcome::{Culprit, Search};
use printed::Described;
use process::{Failure, Trace};

pub(crate) use call::{FlakeCall, USES_TRACE, fingerprint};
pub(crate) use expression::Wanted;
pub(crate) use messages::filtered;
pub(crate) use parallel::jobs;
pub(crate) use process::Process;
pub(crate) use reuse::recall;

/// Maximum number of failing VMs to report. A few are enough to show a shared error.
const CULPRITS_MAX: usize = 5;

/// Timeout for finding out which VMs make a flake's evaluation fail. The evaluation has already failed by then.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(30);

const EXISTING: &str = include_str!("evaluate/existing.nix");
/// After this time, the error about a missing guest is reported without the names of the existing ones.
const EXISTING_TIMEOUT: Duration = Duration::from_secs(15);

/// Evaluates the selected VMs of one flake.
pub(crate) struct Evaluation<'a> {
    pub(crate) process: Process<'a>,
    pub(crate) queries: StoreQueries<'a>,
    pub(crate) cache: Option<&'a Arc<SourceCache>>,
    pub(crate) verdicts: &'a Verdicts,
    pub(crate) sizer: Mutex<BatchSizer>,
    pub(crate) partial: PartialSink<'a>,
    /// The size of all results so far. The output limit applies to their sum.
    pub(crate) result_bytes: AtomicU64,
}

/// Why an evaluation returned no VMs.
#[derive(Debug)]
enum Stopped {
    /// Nix failed to evaluate the flake or one of the listed VMs (`None` means all VMs). The second field holds Nix's
    /// log.
    Refused(Option<Vec<Wanted>>, Box<Interpreter>),
    /// A final error that needs no further diagnosis.
    Error(EvaluateError),
}

impl From<EvaluateError> for Stopped {
    fn from(error: EvaluateError) -> Self {
        Self::Error(error)
    }
}

/// The VMs that a selection names, sorted. `None` means all.
fn asked_for(selection: Selection) -> Option<Vec<Wanted>> {
    let (named, configurations) = match selection {
        Selection::All => return None,
        Selection::Named(named) => (named, Vec::new()),
        Selection::Configurations(configurations) => (Vec::new(), configurations),
        Selection::Mixed { named, configurations } => (named, configurations),
    };
    let of = |output| move |name| Wanted { output, name, guest: None };
    let configurations = configurations.into_iter().map(of(Some(FlakeOutput::Configurations)));
    let mut asked: Vec<_> = named.into_iter().map(of(None)).chain(configurations).collect();
    asked.sort_unstable();
    Some(asked)
}

/// Adds the VMs to a flake's settings, once each and sorted by flake attribute.
fn with_vms(flake: Evaluated, mut vms: Vec<EvaluatedVm>) -> Evaluated {
    vms.sort_by(|a, b| (&a.attribute, a.output.name()).cmp(&(&b.attribute, b.output.name())));
    vms.dedup();
    Evaluated { vms, ..flake }
}

impl Evaluation<'_> {
    /// Evaluates the selected VMs, and returns them sorted by flake attribute.
    pub(crate) async fn run(
        &self,
        selection: Selection,
        progress: &ProgressSink,
    ) -> Result<Evaluated, EvaluateError> {
        let evaluated = async {
            let (flake, mut wanted) = self.select(selection, progress).await?;
            // A configuration can be selected in several ways.
            wanted.sort_unstable();
            wanted.dedup();
            (self.partial)(PartialResult::Counted(wanted.len()));
            Ok(with_vms(flake, self.in_batches(wanted, progress).await?))
        };
        match evaluated.await {
            Ok(evaluated) => Ok(evaluated),
            Err(Stopped::Error(error)) => Err(self.with_existing(error).await),
            Err(Stopped::Refused(wanted, nix_log)) => Err(self.diagnose(wanted, &nix_log).await),
        }
    }

    /// Returns the flake's own settings, and where the selected VMs are.
    async fn select(
        &self,
        selection: Selection,
        progress: &ProgressSink,
    ) -> Result<(Evaluated, Vec<Wanted>), Stopped> {
        let Some(mut asked) = asked_for(selection) else {
            return match self.list(Listing::AllWithConfigurations, progress).await {
                // The VMs may be fine although `nixosConfigurations` cannot be listed.
                Err(Stopped::Refused(..)) => self.list(Listing::All, progress).await,
                listed => listed,
            };
        };
        // Report a VM name that contains NUL as missing: it can neither be passed as an argument nor be a Nix
        // attribute.
        if let Some(Wanted { output, name, .. }) = asked.iter().find(|vm| vm.name.contains('\0')).cloned() {
            let output = output.unwrap_or(FlakeOutput::Microvms);
            return Err(EvaluateError::NoSuchVm { output, attribute: name, existing: Vec::new() }.into());
        }
        let mut wanted = Vec::new();
        loop {
            let batch = parallel::take_batch(&mut asked, usize::MAX);
            let (flake, found) = match self.list(Listing::NamedWithOthers(&batch), progress).await {
                Err(Stopped::Refused(..)) => self.list(Listing::Named(&batch), progress).await?,
                listed => listed?,
            };
            wanted.extend(found);
            if asked.is_empty() {
                return Ok((flake, wanted));
            }
        }
    }

    async fn list(
        &self,
        listing: Listing<'_>,
        progress: &ProgressSink,
    ) -> Result<(Evaluated, Vec<Wanted>), Stopped> {
        let apply = naming(listing);
        if let Some(json) = self.recall(&apply, progress).await {
            return Ok(printed::listing(json.as_bytes())?);
        }
        let named = match listing {
            Listing::Named(wanted) | Listing::NamedWithOthers(wanted) => Some(wanted),
            Listing::All | Listing::AllWithConfigurations => None,
        };
        let (json, messages) = self.print_recorded(&apply, named, progress).await?;
        let listed = printed::listing(&json)?;
        self.store(apply, messages.with_result(String::from_utf8_lossy_owned(json))).await;
        Ok(listed)
    }

    /// Returns the batch's VMs, and the guests of its microvm.nix hosts.
    async fn in_one_process(
        &self,
        batch: &[Wanted],
        progress: &ProgressSink,
    ) -> Result<(Vec<EvaluatedVm>, Vec<Wanted>), Stopped> {
        let begun = Instant::now();
        let (json, messages) =
            self.print_recorded(&self.process.call.describing(batch), Some(batch), progress).await?;
        let elapsed_ms = begun.elapsed().as_millis().try_into().unwrap_or(u64::MAX);
        self.count(json.len())?;
        let (mut vms, mut guests) = (Vec::new(), Vec::new());
        for (wanted, json) in batch.iter().zip(printed::split(&json, batch.len())?) {
            match printed::described(&json)? {
                Described::Vm(vm) => {
                    outputs::check_made_by(&vm).await?;
                    vms.push(*vm);
                }
                Described::Host(listed) => {
                    self.verdicts.mark_host(wanted);
                    guests.extend(listed);
                }
            }
            self.store(wanted.nix(), messages.with_result(json)).await;
        }
        self.sizer().finished(vms.len(), elapsed_ms);
        Ok((vms, guests))
    }

    /// `suspects` may be to blame for an error. `None` means all VMs.
    async fn print_recorded(
        &self,
        apply: &str,
        suspects: Option<&[Wanted]>,
        progress: &ProgressSink,
    ) -> Result<(Vec<u8>, Messages), Stopped> {
        let messages = Messages::default();
        let progress = messages.recording(&self.process.call.source.path, progress);
        match self.process.print(apply, Trace::Short, &progress).await {
            Ok(json) => Ok((json, messages)),
            Err(Failure::Other(error)) => Err(error.into()),
            Err(Failure::Flake(nix_log)) => Err(Stopped::Refused(suspects.map(<[Wanted]>::to_vec), nix_log)),
        }
    }

    fn count(&self, bytes: usize) -> Result<(), EvaluateError> {
        let (bytes, limit) = (bytes as u64, self.process.profile.limits.stdout_max);
        if self.result_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes > limit {
            return Err(EvaluateError::OutputLimit { mib: limit >> 20 });
        }
        Ok(())
    }

    /// Adds the guests that the flake does have to an error about a missing one.
    ///
    /// Uses a separate process, because a configuration that was not selected may fail in a way that Nix cannot catch.
    async fn with_existing(&self, mut error: EvaluateError) -> EvaluateError {
        let (wanted, existing) = match &mut error {
            EvaluateError::NoMicrovms { existing } => ("", existing),
            EvaluateError::NoSuchVm { attribute, existing, .. } => (attribute.as_str(), existing),
            _ => return error,
        };
        let apply = format!("({EXISTING}) {}", nix_string(wanted));
        if let Ok(Ok(json)) =
            tokio::time::timeout(EXISTING_TIMEOUT, self.process.print(&apply, Trace::Short, &silent())).await
        {
            *existing = serde_json::from_slice(&json).unwrap_or_default();
        }
        error
    }

    /// After evaluating several VMs in one process has failed, finds the failing VMs and their errors. On timeout,
    /// reports those found so far.
    async fn diagnose(&self, wanted: Option<Vec<Wanted>>, nix_log: &Interpreter) -> EvaluateError {
        let limit = DIAGNOSIS_TIMEOUT.min(Duration::from_millis(self.process.profile.limits.time_ms));
        let mut found = Search::default();
        let searched = tokio::time::timeout(limit, self.search(wanted, &mut found)).await;
        if let Ok(Err(error @ EvaluateError::Failed { .. })) = searched {
            // The flake as a whole cannot be evaluated, so the error is not specific to any VM.
            return error;
        }
        if found.culprits.is_empty() {
            // The VMs failed when evaluated together, but none failed alone (some may have timed out). No single VM can
            // be blamed, so report the error of the joint evaluation.
            return self.process.flake_error(nix_log);
        }
        outcome::failed(found, nix_log)
    }

    /// Evaluates each VM separately, until `CULPRITS_MAX` have failed.
    async fn search(&self, wanted: Option<Vec<Wanted>>, found: &mut Search) -> Result<(), EvaluateError> {
        let wanted = match wanted {
            Some(wanted) => wanted,
            None => self.list_with_trace().await?,
        };
        found.unchecked = wanted.len();
        for vm in &wanted {
            found.culprits.extend(self.alone(vm).await?);
            found.unchecked -= 1;
            if found.culprits.len() >= CULPRITS_MAX {
                break;
            }
        }
        Ok(())
    }

    /// Evaluates one VM and returns its error, if any.
    async fn alone(&self, wanted: &Wanted) -> Result<Option<Culprit>, EvaluateError> {
        let apply = self.process.call.describing(std::slice::from_ref(wanted));
        let culprit =
            |nix_log: &Interpreter| Culprit::new(Some(wanted.attribute()), nix_log, self.process.call);
        let traced = match self.process.print(&apply, Trace::Full, &silent()).await {
            Ok(_) => return Ok(None),
            Err(Failure::Other(error)) => return Err(error),
            Err(Failure::Flake(nix_log)) => culprit(&nix_log),
        };
        if traced.is_some() {
            return Ok(traced);
        }
        // The error was too long to parse. The trace of a stack overflow has 10,000 frames.
        let untraced = match self.process.print(&apply, Trace::Short, &silent()).await {
            Err(Failure::Flake(nix_log)) => culprit(&nix_log),
            // Even without a stack trace, Nix's output has no usable error message, so only the failing VM's name can
            // be reported.
            Err(Failure::Other(EvaluateError::Command(NixCommandError::Failed { .. }))) | Ok(_) => None,
            Err(Failure::Other(error)) => return Err(error),
        };
        Ok(Some(untraced.unwrap_or_else(|| Culprit::unexplained(wanted.attribute()))))
    }

    /// Lists the flake's VMs. Fails if the flake itself cannot be read.
    async fn list_with_trace(&self) -> Result<Vec<Wanted>, EvaluateError> {
        match self.process.print(&naming(Listing::All), Trace::Full, &silent()).await {
            Ok(json) => printed::listing(&json).map(|(_, wanted)| wanted),
            Err(Failure::Other(error)) => Err(error),
            Err(Failure::Flake(nix_log)) => Err(self.process.flake_error(&nix_log)),
        }
    }
}

pub(crate) fn silent() -> ProgressSink {
    Arc::new(|_: NixProgress| ())
}

#[cfg(test)]
mod tests;
