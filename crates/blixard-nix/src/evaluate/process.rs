//! Runs one `nix eval` in the sandbox, and tells an error in the flake from other failures.

use std::path::Path;

use blixard_core::ports::nix::{BuildError, EvaluateError, NixCommandError, NixProgress, ProgressSink};
use blixard_core::ports::sandbox::LimitReached;
use tokio::sync::Notify;

use super::outcome::{self, Culprit, NO_MESSAGE, Search};
use super::{FlakeCall, Wanted, printed};
use crate::build::disk_runs_out;
use crate::command::SandboxProfile;
use crate::internal_json::Interpreter;

/// How to start Nix for one flake.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Process<'a> {
    pub(crate) nix: &'a Path,
    pub(crate) profile: &'a SandboxProfile,
    pub(crate) call: &'a FlakeCall,
}

/// Whether to pass `--show-trace`, which costs time and memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Trace {
    Short,
    Full,
}

/// Why a Nix process returned no value.
#[derive(Debug)]
pub(super) enum Failure {
    /// The evaluation failed because of an error in the flake.
    Flake(Box<Interpreter>),
    /// The command failed or reached a limit, or the builder lacks a flake input or disk space.
    Other(EvaluateError),
}

impl Process<'_> {
    /// Returns the JSON of one VM, as the cache stores it.
    pub(crate) async fn describe(
        &self,
        vm: &Wanted,
        progress: &ProgressSink,
    ) -> Result<String, EvaluateError> {
        match self.print(&self.call.describing(std::slice::from_ref(vm)), Trace::Short, progress).await {
            Ok(json) => Ok(printed::split(&json, 1)?.concat()),
            Err(Failure::Other(error)) => Err(error),
            Err(Failure::Flake(nix_log)) => Err(self.flake_error(&nix_log)),
        }
    }

    /// The error of an evaluation for which no single VM is to blame.
    pub(super) fn flake_error(&self, nix_log: &Interpreter) -> EvaluateError {
        let culprits = Culprit::new(None, nix_log, self.call).into_iter().collect();
        outcome::failed(Search { culprits, unchecked: 0 }, nix_log)
    }

    /// Runs `nix eval` and returns its JSON output.
    pub(super) async fn print(
        &self,
        apply: &str,
        trace: Trace,
        progress: &ProgressSink,
    ) -> Result<Vec<u8>, Failure> {
        let command = self.call.command(self.nix, apply, trace);
        let mut nix_log = Interpreter::default();
        let build_started = Notify::new();
        let running = command.run_sandboxed(self.profile, |line| {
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
            BuildError::DiskFull { mib: disk_runs_out().await.free >> 20 }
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
        let is_unexplained = nix_log.faults().is_empty() && trace == Trace::Short;
        if is_unexplained && let Some(error) = outcome::stack_overflow(&message) {
            return Err(Failure::Other(error));
        }
        // On an evaluation error, Nix exits with status 1 or 102. If it was killed or reported no error, the flake is
        // not at fault.
        if finished.status.code().is_none() || is_unexplained {
            let message = if message.is_empty() { NO_MESSAGE } else { &message };
            return Err(Failure::Other(command.failed(format!("{}: {message}", finished.status)).into()));
        }
        Err(Failure::Flake(Box::new(nix_log)))
    }
}

/// Converts the failure of a Nix command into an evaluation error. An exceeded resource limit is attributed to the
/// flake.
pub(super) fn command_error(error: NixCommandError) -> EvaluateError {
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
