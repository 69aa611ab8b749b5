//! Evaluates the vms of a flake.
//!
//! Owns: how many of them share a process, and who is to blame when one fails. Refuses to know: what a
//! spec says.

mod call;
mod expression;
mod messages;
mod outcome;
mod printed;

use std::path::Path;
use std::time::Duration;

use blixard_core::ports::nix::{
    BuildError, EvaluateError, Evaluated, EvaluatedVm, FlakeOutput, NixCommandError, NixProgress,
    ProgressSink, Selection,
};
use blixard_core::ports::sandbox::LimitReached;
use tokio::sync::{Notify, OnceCell};

use crate::batches::batches;
use crate::build::disk_runs_out;
use crate::command::SandboxProfile;
use crate::internal_json::Interpreter;
use crate::outputs;
use crate::upload_spool::space;
use expression::{CONFIGURATIONS, Wanted, describing, naming};
use outcome::{Culprit, NOTHING_SAID, Search};

pub(crate) use call::{FlakeCall, fingerprint};
pub(crate) use messages::filtered;

/// How many failing vms are told of in one go. What many have in common is seen in a few.
const CULPRITS_MAX: usize = 5;

/// How long the search for them may take. By then the flake is known to fail.
const BLAME_MAX: Duration = Duration::from_secs(30);

/// Evaluates the selected vms of one source.
#[derive(Debug)]
pub(crate) struct Evaluation<'a> {
    nix: &'a Path,
    cell: &'a SandboxProfile,
    call: &'a FlakeCall,
    /// The names of all configurations, if the flake can list them. Told by the process that is asked for all vms, or else
    /// by one of its own.
    configurations: OnceCell<Option<Vec<String>>>,
}

/// Whether Nix is asked for the frames between an error and its cause, which cost time and memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Trace {
    Short,
    Full,
}

/// Why a process gave no value.
#[derive(Debug)]
enum Failure {
    /// The flake is at fault.
    Flake(Interpreter),
    /// Something else is.
    Command(NixCommandError),
    /// The builder lacks an input or disk space.
    Builder(EvaluateError),
}

/// Why there are no vms.
#[derive(Debug)]
enum Stopped {
    /// Nix refuses one of these vms (of all if `None`), or the flake, and has said this.
    Refused(Option<Vec<Wanted>>, Interpreter),
    /// All is said.
    Because(EvaluateError),
}

impl From<EvaluateError> for Stopped {
    fn from(error: EvaluateError) -> Self {
        Self::Because(error)
    }
}

impl<'a> Evaluation<'a> {
    pub(crate) fn new(nix: &'a Path, cell: &'a SandboxProfile, call: &'a FlakeCall) -> Self {
        Self { nix, cell, call, configurations: OnceCell::new() }
    }

    /// The vms, sorted by attribute.
    pub(crate) async fn run(
        &self,
        selection: Selection,
        progress: &ProgressSink,
    ) -> Result<Evaluated, EvaluateError> {
        let all = selection == Selection::All;
        let mut vms = self.in_time(selection, progress).await;
        if matches!(vms, Err(Stopped::Refused(None, _)))
            && let Some(names) = self.without_configurations().await
        {
            vms = self.in_time(Selection::Named(names), progress).await;
        }
        match vms {
            Ok(vms) => {
                let configurations = if all { self.configurations().await } else { None };
                Ok(Evaluated { vms, configurations })
            }
            Err(Stopped::Because(error)) => Err(error),
            Err(Stopped::Refused(wanted, said)) => Err(self.blame(wanted, &said).await),
        }
    }

    /// The limit on time is one for all processes that give the vms.
    async fn in_time(
        &self,
        selection: Selection,
        progress: &ProgressSink,
    ) -> Result<Vec<EvaluatedVm>, Stopped> {
        let time_ms = self.cell.limits.time_ms;
        match tokio::time::timeout(Duration::from_millis(time_ms), self.vms(selection, progress)).await {
            Ok(vms) => vms,
            Err(_) => Err(EvaluateError::TimeLimit { seconds: time_ms / 1000 }.into()),
        }
    }

    /// The names of all vms of a flake that fails because it cannot list its configurations: it has vms all the same. `None`
    /// if that is not what is wrong with it.
    async fn without_configurations(&self) -> Option<Vec<String>> {
        let names = async {
            if self.configurations().await.is_some() {
                return None;
            }
            let vms = self.list().await.ok()?;
            Some(vms.into_iter().map(|vm| vm.name).collect())
        };
        tokio::time::timeout(BLAME_MAX, names).await.ok().flatten()
    }

    /// The names of the flake's configurations; `None` if they cannot be had.
    async fn configurations(&self) -> Option<Vec<String>> {
        let names = async {
            let json = self.print(CONFIGURATIONS, Trace::Short, &silent()).await.ok()?;
            serde_json::from_slice(&json).ok()
        };
        self.configurations.get_or_init(|| names).await.clone()
    }

    async fn vms(&self, selection: Selection, progress: &ProgressSink) -> Result<Vec<EvaluatedVm>, Stopped> {
        let mut vms = match selection {
            Selection::All => self.together(None, progress).await?,
            Selection::Named(names) => self.wanted(None, names, progress).await?,
            Selection::Configurations(names) => {
                self.wanted(Some(FlakeOutput::Configurations), names, progress).await?
            }
        };
        vms.sort_by(|a, b| a.attribute.cmp(&b.attribute));
        for vm in &vms {
            outputs::check_made_by(vm).await?;
        }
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
        // No argument and no Nix string can hold a NUL, so no attribute is called that.
        if let Some(attribute) = names.iter().find(|name| name.contains('\0')).cloned() {
            let output = output.unwrap_or(FlakeOutput::Microvms);
            return Err(EvaluateError::NoSuchVm { output, attribute }.into());
        }
        let wanted: Vec<Wanted> = names.into_iter().map(|name| Wanted { output, name }).collect();
        let texts: Vec<String> = wanted.iter().map(Wanted::nix).collect();
        let mut vms = Vec::new();
        let mut rest = wanted.as_slice();
        for batch in batches(&texts, String::as_str) {
            let (these, others) = rest.split_at(batch.len());
            vms.extend(self.together(Some(these), progress).await?);
            rest = others;
        }
        Ok(vms)
    }

    /// Evaluates all (`None`) or these vms: in one process, which evaluates once what they have in common, or in
    /// several where one has not enough memory for all.
    async fn together(
        &self,
        wanted: Option<&[Wanted]>,
        progress: &ProgressSink,
    ) -> Result<Vec<EvaluatedVm>, Stopped> {
        let mib = match self.at_once(wanted, progress).await {
            Err(Stopped::Because(EvaluateError::MemoryLimit { mib, .. })) => mib,
            result => return result,
        };
        let wanted = match wanted {
            Some(wanted) => wanted.to_vec(),
            None => self.list().await?,
        };
        match wanted.as_slice() {
            [] | [_] => Err(too_large(mib, wanted.first())),
            several => self.in_parts(several, progress).await,
        }
    }

    /// Evaluates vms that are too many for one process.
    async fn in_parts(
        &self,
        wanted: &[Wanted],
        progress: &ProgressSink,
    ) -> Result<Vec<EvaluatedVm>, Stopped> {
        let mut vms = Vec::new();
        let mut rest = wanted;
        let mut most = wanted.len().div_ceil(2);
        while !rest.is_empty() {
            let (part, others) = rest.split_at(most.min(rest.len()));
            match self.at_once(Some(part), progress).await {
                Err(Stopped::Because(EvaluateError::MemoryLimit { mib, .. })) if part.len() == 1 => {
                    return Err(too_large(mib, part.first()));
                }
                // Guests of one flake are alike: as many of the next ones would be too many, too.
                Err(Stopped::Because(EvaluateError::MemoryLimit { .. })) => most = part.len().div_ceil(2),
                evaluated => {
                    vms.extend(evaluated?);
                    rest = others;
                }
            }
        }
        Ok(vms)
    }

    /// Evaluates all (`None`) or these vms in one process.
    async fn at_once(
        &self,
        wanted: Option<&[Wanted]>,
        progress: &ProgressSink,
    ) -> Result<Vec<EvaluatedVm>, Stopped> {
        match self.print(&describing(wanted), Trace::Short, progress).await {
            Ok(json) => {
                let Evaluated { vms, configurations } = printed::vms(&json)?;
                if configurations.is_some() {
                    // What is known already is the same.
                    let _ = self.configurations.set(configurations);
                }
                Ok(vms)
            }
            Err(Failure::Command(error)) => Err(command_error(error).into()),
            Err(Failure::Builder(error)) => Err(error.into()),
            Err(Failure::Flake(said)) => Err(Stopped::Refused(wanted.map(<[Wanted]>::to_vec), said)),
        }
    }

    /// After a failure of all vms together, tells which ones fail and why. That may take some time of its own; when
    /// it is over, what is known is told.
    async fn blame(&self, wanted: Option<Vec<Wanted>>, said: &Interpreter) -> EvaluateError {
        let limit = BLAME_MAX.min(Duration::from_millis(self.cell.limits.time_ms));
        let mut found = Search::default();
        let searched = tokio::time::timeout(limit, self.search(wanted, &mut found)).await;
        if let Ok(Err(error @ EvaluateError::Failed { .. })) = searched {
            // The flake itself cannot be read.
            return error;
        }
        if found.culprits.is_empty() {
            // Each succeeds by itself, or takes too long; what Nix said of all of them is all there is to say.
            found =
                Search { culprits: Culprit::new(None, said, self.call).into_iter().collect(), unchecked: 0 };
        }
        outcome::failed(found, said)
    }

    /// Evaluates each vm by itself, until some have failed.
    async fn search(&self, wanted: Option<Vec<Wanted>>, found: &mut Search) -> Result<(), EvaluateError> {
        let wanted = match wanted {
            Some(wanted) => wanted,
            None => self.list().await?,
        };
        found.unchecked = wanted.len();
        for one in &wanted {
            found.culprits.extend(self.alone(one).await?);
            found.unchecked -= 1;
            if found.culprits.len() >= CULPRITS_MAX {
                break;
            }
        }
        Ok(())
    }

    /// Why a vm cannot be evaluated; `None` if it can.
    async fn alone(&self, wanted: &Wanted) -> Result<Option<Culprit>, EvaluateError> {
        let apply = describing(Some(std::slice::from_ref(wanted)));
        match self.print(&apply, Trace::Full, &silent()).await {
            Ok(_) => Ok(None),
            Err(Failure::Command(error)) => Err(command_error(error)),
            Err(Failure::Builder(error)) => Err(error),
            Err(Failure::Flake(said)) => {
                let culprit = Culprit::new(Some(wanted.attribute()), &said, self.call);
                match culprit {
                    Some(culprit) => Ok(Some(culprit)),
                    None => self.alone_without_trace(wanted).await.map(Some),
                }
            }
        }
    }

    /// Why a vm cannot be evaluated whose error with all its frames is too long to be read: a stack that
    /// overflows has ten thousand.
    async fn alone_without_trace(&self, wanted: &Wanted) -> Result<Culprit, EvaluateError> {
        let apply = describing(Some(std::slice::from_ref(wanted)));
        let attribute = wanted.attribute();
        match self.print(&apply, Trace::Short, &silent()).await {
            Err(Failure::Flake(said)) => Ok(Culprit::new(Some(attribute.clone()), &said, self.call)
                .unwrap_or_else(|| Culprit::unexplained(attribute))),
            // What it says without its frames has no word of the flake: its name is all that is known.
            Err(Failure::Command(NixCommandError::Failed { .. })) | Ok(_) => {
                Ok(Culprit::unexplained(attribute))
            }
            Err(Failure::Command(error)) => Err(command_error(error)),
            Err(Failure::Builder(error)) => Err(error),
        }
    }

    /// The flake's vms; that fails when the flake itself cannot be read.
    async fn list(&self) -> Result<Vec<Wanted>, EvaluateError> {
        match self.print(&naming(), Trace::Full, &silent()).await {
            Ok(json) => printed::names(&json),
            Err(Failure::Command(error)) => Err(command_error(error)),
            Err(Failure::Builder(error)) => Err(error),
            Err(Failure::Flake(said)) => {
                let culprit = Culprit::new(None, &said, self.call);
                Err(outcome::failed(Search { culprits: culprit.into_iter().collect(), unchecked: 0 }, &said))
            }
        }
    }

    /// Runs the process; gives its JSON.
    async fn print(&self, apply: &str, trace: Trace, progress: &ProgressSink) -> Result<Vec<u8>, Failure> {
        let command = self.call.command(self.nix, apply, trace);
        let mut said = Interpreter::default();
        let build_started = Notify::new();
        let running = command.run_sandboxed(self.cell, |line| {
            if let Some(told) = said.line(line) {
                if matches!(told, NixProgress::BuildStarted { .. }) {
                    build_started.notify_one();
                }
                progress(told);
            }
        });
        // Builds for import-from-derivation must leave the same reserve as other builds.
        let disk_full = async {
            build_started.notified().await;
            BuildError::DiskFull { mib: disk_runs_out(space).await.free >> 20 }
        };
        let finished = tokio::select! {
            finished = running => finished.map_err(Failure::Command)?,
            error = disk_full => return Err(Failure::Builder(EvaluateError::Build(error))),
        };
        if finished.status.success() {
            return Ok(finished.stdout);
        }
        let message = said.stderr_tail();
        if let Some(input) = self.call.inputs.iter().find(|input| input.is_reported_missing(&message)) {
            return Err(Failure::Builder(input.missing("it is not in the store")));
        }
        // Code 1 and 102 are Nix's own. Without a word of explanation, or killed, it is not the flake's fault.
        if finished.status.code().is_none() || (said.faults().is_empty() && trace == Trace::Short) {
            let words = said.stderr_tail();
            let words = if words.is_empty() { NOTHING_SAID } else { &words };
            return Err(Failure::Command(command.failed(format!("{}: {words}", finished.status))));
        }
        Err(Failure::Flake(said))
    }
}

/// A limit that was reached is the flake's fault.
fn command_error(error: NixCommandError) -> EvaluateError {
    match error {
        NixCommandError::Limit { limit: LimitReached::Time(limit), .. } => {
            EvaluateError::TimeLimit { seconds: limit / 1000 }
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

/// One vm, if it is known, needs too much memory by itself.
fn too_large(mib: u64, vm: Option<&Wanted>) -> Stopped {
    EvaluateError::MemoryLimit { mib, vm: vm.map(Wanted::attribute) }.into()
}

fn silent() -> ProgressSink {
    std::sync::Arc::new(|_: NixProgress| ())
}

#[cfg(test)]
mod tests;
