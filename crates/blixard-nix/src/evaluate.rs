//! Evaluates the VMs of a flake.
//!
//! Runs Nix, and finds the VMs that cause a failure. Out of scope: validating specs.

mod call;
mod existing;
mod expression;
mod messages;
mod outcome;
mod parallel;
mod printed;

use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use blixard_core::deploy::batches::BatchSizer;
use blixard_core::model::FlakeName;
use blixard_core::ports::nix::{
    BuildError, EvaluateError, Evaluated, EvaluatedVm, FlakeOutput, NixCommandError, NixProgress,
    PartialSink, ProgressSink, Selection,
};
use blixard_core::ports::sandbox::LimitReached;
use blixard_types::spec::OnFailure;
use tokio::sync::{Notify, OnceCell};
use tokio::time::Instant;

use crate::build::disk_runs_out;
use crate::command::SandboxProfile;
use crate::internal_json::Interpreter;
use crate::outputs;
use crate::upload_spool::space;
use expression::{Batch, CONFIGURATIONS, Wanted, describing, naming};
use outcome::{Culprit, NO_MESSAGE, Search};

pub(crate) use call::{FlakeCall, fingerprint};
pub(crate) use messages::filtered;
pub(crate) use parallel::jobs;

/// Maximum number of failing VMs to report. A few are enough to show a shared error.
const CULPRITS_MAX: usize = 5;

/// Timeout for finding out which VMs make a flake's evaluation fail. The evaluation has already failed by then.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(30);

/// Evaluates the selected VMs of one flake.
pub(crate) struct Evaluation<'a> {
    nix: &'a Path,
    cell: &'a SandboxProfile,
    call: &'a FlakeCall,
    sizer: Mutex<BatchSizer>,
    partial: PartialSink<'a>,
    /// The size of all results so far. The output limit applies to their sum.
    result_bytes: AtomicU64,
    /// The names of the flake's `nixosConfigurations`, if the flake can list them. Set by the first process of an
    /// evaluation of all VMs, or else by a separate one.
    configurations: OnceCell<Option<Vec<String>>>,
    /// The flake output `blixard.name`, which every process that evaluates VMs prints.
    name: OnceCell<FlakeName>,
    /// The flake output `blixard.deployment.onFailure`, which the same processes print.
    on_failure: OnceCell<OnFailure>,
}

/// Whether to pass `--show-trace`, which costs time and memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Trace {
    Short,
    Full,
}

/// Why a Nix process returned no value.
#[derive(Debug)]
enum Failure {
    /// The evaluation failed because of an error in the flake.
    Flake(Interpreter),
    /// The command failed or reached a limit, or the builder lacks a flake input or disk space.
    Other(EvaluateError),
}

/// Why an evaluation returned no VMs.
#[derive(Debug)]
enum Stopped {
    /// Nix failed to evaluate the flake or one of the listed VMs (`None` means all VMs). The second field holds Nix's
    /// log.
    Refused(Option<Vec<Wanted>>, Interpreter),
    /// A final error that needs no further diagnosis.
    Error(EvaluateError),
}

impl From<EvaluateError> for Stopped {
    fn from(error: EvaluateError) -> Self {
        Self::Error(error)
    }
}

impl<'a> Evaluation<'a> {
    pub(crate) fn new(
        nix: &'a Path,
        cell: &'a SandboxProfile,
        call: &'a FlakeCall,
        sizer: BatchSizer,
        partial: PartialSink<'a>,
    ) -> Self {
        Self {
            nix,
            cell,
            call,
            sizer: sizer.into(),
            partial,
            result_bytes: 0.into(),
            configurations: OnceCell::new(),
            name: OnceCell::new(),
            on_failure: OnceCell::new(),
        }
    }

    /// Evaluates the selected VMs, and returns them sorted by flake attribute.
    pub(crate) async fn run(
        &self,
        selection: Selection,
        progress: &ProgressSink,
    ) -> Result<Evaluated, EvaluateError> {
        let all = selection == Selection::All;
        let mut vms = self.vms(selection, progress).await;
        if matches!(vms, Err(Stopped::Refused(None, _)))
            && let Some(names) = self.without_configurations().await
        {
            vms = self.vms(Selection::Named(names), progress).await;
        }
        match vms {
            Ok(vms) => {
                let configurations = if all { self.configurations().await } else { None };
                let on_failure = self.on_failure.get().copied().unwrap_or_default();
                Ok(Evaluated { vms, configurations, name: self.name.get().cloned(), on_failure })
            }
            Err(Stopped::Error(error)) => Err(self.with_existing(error).await),
            Err(Stopped::Refused(wanted, nix_log)) => Err(self.diagnose(wanted, &nix_log).await),
        }
    }

    /// Returns the flake's VM names if its evaluation failed only because `nixosConfigurations` cannot be listed.
    /// Returns `None` if the failure has another cause.
    async fn without_configurations(&self) -> Option<Vec<String>> {
        let names = async {
            if self.configurations().await.is_some() {
                return None;
            }
            let vms = self.list().await.ok()?;
            Some(vms.into_iter().map(|vm| vm.name).collect())
        };
        tokio::time::timeout(DIAGNOSIS_TIMEOUT, names).await.ok().flatten()
    }

    /// Returns the names of the flake's `nixosConfigurations`, or `None` if they cannot be listed.
    async fn configurations(&self) -> Option<Vec<String>> {
        let names = async {
            let json = self.print(CONFIGURATIONS, Trace::Short, &silent()).await.ok()?;
            serde_json::from_slice(&json).ok()
        };
        self.configurations.get_or_init(|| names).await.clone()
    }

    async fn vms(&self, selection: Selection, progress: &ProgressSink) -> Result<Vec<EvaluatedVm>, Stopped> {
        let mut vms = match selection {
            Selection::All => self.all(progress).await?,
            Selection::Named(names) => self.wanted(None, names, progress).await?,
            Selection::Mixed { named, configurations } => {
                let mut vms = self.wanted(None, named, progress).await?;
                vms.extend(self.wanted(Some(FlakeOutput::Configurations), configurations, progress).await?);
                vms
            }
            Selection::Configurations(names) => {
                self.wanted(Some(FlakeOutput::Configurations), names, progress).await?
            }
        };
        vms.sort_by(|a, b| (&a.attribute, a.output.name()).cmp(&(&b.attribute, b.output.name())));
        // A configuration can be selected in several ways.
        vms.dedup();
        Ok(vms)
    }

    async fn wanted(
        &self,
        output: Option<FlakeOutput>,
        mut names: Vec<String>,
        progress: &ProgressSink,
    ) -> Result<Vec<EvaluatedVm>, Stopped> {
        names.sort_unstable();
        names.dedup();
        // Report a VM name that contains NUL as missing: it can neither be passed as an argument nor be a Nix
        // attribute.
        if let Some(attribute) = names.iter().find(|name| name.contains('\0')).cloned() {
            let output = output.unwrap_or(FlakeOutput::Microvms);
            return Err(EvaluateError::NoSuchVm { output, attribute, existing: Vec::new() }.into());
        }
        self.in_batches(
            names.into_iter().map(|name| Wanted { output, name, guest: None }).collect(),
            progress,
        )
        .await
    }

    /// Returns the batch's VMs, and the names of those that it has left to other processes.
    async fn in_one_process(
        &self,
        batch: Batch<'_>,
        progress: &ProgressSink,
    ) -> Result<(Vec<EvaluatedVm>, Vec<Wanted>), Stopped> {
        let (named, size) = match batch {
            Batch::First(size) => (None, size),
            Batch::Named(wanted) => (Some(wanted), wanted.len()),
        };
        let begun = Instant::now();
        let json =
            self.print(&describing(batch), Trace::Short, progress).await.map_err(
                |failure| match failure {
                    Failure::Other(error) => error.into(),
                    Failure::Flake(nix_log) => Stopped::Refused(named.map(<[Wanted]>::to_vec), nix_log),
                },
            )?;
        let (bytes, limit) = (json.len() as u64, self.cell.limits.stdout_max);
        if self.result_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes > limit {
            return Err(EvaluateError::OutputLimit { mib: limit >> 20 }.into());
        }
        let (Evaluated { vms, configurations, name, on_failure }, rest) = printed::vms(&json)?;
        self.sizer()
            .finished(size.min(vms.len()), begun.elapsed().as_millis().try_into().unwrap_or(u64::MAX));
        // Every batch prints the same values, so only the first ones are stored.
        let _ = self.on_failure.set(on_failure);
        if let Some(name) = name {
            let _ = self.name.set(name);
        }
        if configurations.is_some() {
            let _ = self.configurations.set(configurations);
        }
        for vm in &vms {
            outputs::check_made_by(vm).await?;
        }
        Ok((vms, rest))
    }

    /// After evaluating several VMs in one process has failed, finds the failing VMs and their errors. On timeout,
    /// reports those found so far.
    async fn diagnose(&self, wanted: Option<Vec<Wanted>>, nix_log: &Interpreter) -> EvaluateError {
        let limit = DIAGNOSIS_TIMEOUT.min(Duration::from_millis(self.cell.limits.time_ms));
        let mut found = Search::default();
        let searched = tokio::time::timeout(limit, self.search(wanted, &mut found)).await;
        if let Ok(Err(error @ EvaluateError::Failed { .. })) = searched {
            // The flake as a whole cannot be evaluated, so the error is not specific to any VM.
            return error;
        }
        if found.culprits.is_empty() {
            // The VMs failed when evaluated together, but none failed alone (some may have timed out). No single VM can
            // be blamed, so report the error of the joint evaluation.
            return self.flake_error(nix_log);
        }
        outcome::failed(found, nix_log)
    }

    /// Evaluates each VM separately, until `CULPRITS_MAX` have failed.
    async fn search(&self, wanted: Option<Vec<Wanted>>, found: &mut Search) -> Result<(), EvaluateError> {
        let wanted = match wanted {
            Some(wanted) => wanted,
            None => self.list().await?,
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
        let apply = describing(Batch::Named(std::slice::from_ref(wanted)));
        match self.print(&apply, Trace::Full, &silent()).await {
            Ok(_) => Ok(None),
            Err(Failure::Other(error)) => Err(error),
            Err(Failure::Flake(nix_log)) => match Culprit::new(Some(wanted.attribute()), &nix_log, self.call)
            {
                Some(culprit) => Ok(Some(culprit)),
                None => self.alone_without_trace(wanted).await.map(Some),
            },
        }
    }

    /// Evaluates one VM again without `--show-trace`, for errors that are too long to parse. The trace of a stack
    /// overflow has 10,000 frames.
    async fn alone_without_trace(&self, wanted: &Wanted) -> Result<Culprit, EvaluateError> {
        let apply = describing(Batch::Named(std::slice::from_ref(wanted)));
        let attribute = wanted.attribute();
        match self.print(&apply, Trace::Short, &silent()).await {
            Err(Failure::Flake(nix_log)) => Ok(Culprit::new(Some(attribute.clone()), &nix_log, self.call)
                .unwrap_or_else(|| Culprit::unexplained(attribute))),
            // Even without a stack trace, Nix's output has no usable error message, so only the failing VM's name can
            // be reported.
            Err(Failure::Other(EvaluateError::Command(NixCommandError::Failed { .. }))) | Ok(_) => {
                Ok(Culprit::unexplained(attribute))
            }
            Err(Failure::Other(error)) => Err(error),
        }
    }

    /// Lists the flake's VMs. Fails if the flake itself cannot be read.
    async fn list(&self) -> Result<Vec<Wanted>, EvaluateError> {
        match self.print(&naming(), Trace::Full, &silent()).await {
            Ok(json) => printed::names(&json),
            Err(Failure::Other(error)) => Err(error),
            Err(Failure::Flake(nix_log)) => Err(self.flake_error(&nix_log)),
        }
    }

    /// The error of an evaluation for which no single VM is to blame.
    fn flake_error(&self, nix_log: &Interpreter) -> EvaluateError {
        let culprits = Culprit::new(None, nix_log, self.call).into_iter().collect();
        outcome::failed(Search { culprits, unchecked: 0 }, nix_log)
    }

    /// Runs `nix eval` and returns its JSON output.
    async fn print(&self, apply: &str, trace: Trace, progress: &ProgressSink) -> Result<Vec<u8>, Failure> {
        let command = self.call.command(self.nix, apply, trace);
        let mut nix_log = Interpreter::default();
        let build_started = Notify::new();
        let running = command.run_sandboxed(self.cell, |line| {
            if let Some(reported) = nix_log.line(line) {
                if matches!(reported, NixProgress::BuildStarted { .. }) {
                    build_started.notify_one();
                }
                progress(reported);
            }
        });
        // Builds that the evaluation starts (import from derivation) must leave as much disk space free as other
        // builds.
        let disk_full = async {
            build_started.notified().await;
            BuildError::DiskFull { mib: disk_runs_out(space).await.free >> 20 }
        };
        let finished = tokio::select! {
            finished = running => finished.map_err(|error| Failure::Other(command_error(error)))?,
            error = disk_full => return Err(Failure::Other(EvaluateError::Build(error))),
        };
        if finished.status.success() {
            return Ok(finished.stdout);
        }
        let message = nix_log.stderr_tail();
        if let Some(input) = self.call.inputs.iter().find(|input| input.is_reported_missing(&message)) {
            return Err(Failure::Other(input.missing("it is not in the store")));
        }
        if let Some(error) =
            outcome::stack_overflow(&message).filter(|_| nix_log.faults().is_empty() && trace == Trace::Short)
        {
            return Err(Failure::Other(error));
        }
        // On an evaluation error, Nix exits with status 1 or 102. If it was killed or reported no error, the flake is
        // not at fault.
        if finished.status.code().is_none() || (nix_log.faults().is_empty() && trace == Trace::Short) {
            let message = if message.is_empty() { NO_MESSAGE } else { &message };
            return Err(Failure::Other(command.failed(format!("{}: {message}", finished.status)).into()));
        }
        Err(Failure::Flake(nix_log))
    }
}

/// Converts the failure of a Nix command into an evaluation error. An exceeded resource limit is attributed to the
/// flake.
fn command_error(error: NixCommandError) -> EvaluateError {
    match error {
        NixCommandError::Limit { limit: LimitReached::Time(limit), .. } => {
            EvaluateError::TimeLimit { seconds: limit / 1000, vm: None }
        }
        NixCommandError::Limit { limit: LimitReached::Memory(limit), .. } => {
            EvaluateError::MemoryLimit { mib: limit >> 20, vm: None }
        }
        NixCommandError::Limit { limit: LimitReached::Output(limit), .. } => {
            EvaluateError::OutputLimit { mib: limit >> 20 }
        }
        other => EvaluateError::Command(other),
    }
}

fn silent() -> ProgressSink {
    std::sync::Arc::new(|_: NixProgress| ())
}

#[cfg(test)]
mod tests;
