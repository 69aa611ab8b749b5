//! Builds derivations.
//!
//! Owns: the process that builds, and which of its errors is told. Refuses to know: what is built.

use std::path::Path;
use std::time::Duration;

use blixard_core::ports::nix::{BuildError, NixCommandError, ProgressSink};
use blixard_core::ports::sandbox::LimitReached;
use blixard_core::store::disk_reserve::Space;
use blixard_types::{STORE_DIR, StorePath};

use crate::batches::batches;
use crate::caches::Caches;
use crate::cli::BuildLimits;
use crate::command::{Cell, NixCommand};
use crate::internal_json::{Fault, Interpreter};
use crate::query::StoreQueries;
use crate::upload_spool::SpaceOf;

/// Where the words that tell what failed end, and lists begin that are told otherwise.
const LISTS: [&str; 2] = ["Output paths:", "Last "];

/// Pause between two looks at the disk. A fast one takes half a gigabyte in that time, and the reserve is larger.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// `strerror(ENOSPC)`, in glibc and in musl. Nix removes what a failed builder wrote, so a look at the disk comes too late.
const NO_SPACE: &str = "No space left on device";
/// Lines at the end of a log that tell what a builder died of; `make` adds one for each of its levels.
const STDERR_TAIL: usize = 5;

/// The confined client that asks nix-daemon to build, and what it asks for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Client<'a> {
    pub(crate) nix: &'a Path,
    pub(crate) cell: &'a Cell,
    pub(crate) limits: &'a BuildLimits,
    pub(crate) caches: &'a Caches,
    /// How large the file system of a folder is.
    pub(crate) space: SpaceOf,
}

/// Builds all outputs of these derivations. What one failure does not prevent is built all the same.
pub(crate) async fn build(
    client: Client<'_>,
    queries: StoreQueries<'_>,
    mut drvs: Vec<StorePath>,
    progress: &ProgressSink,
) -> Result<(), BuildError> {
    drvs.sort_unstable();
    drvs.dedup();
    let mut first_failure = Ok(());
    for batch in batches(&drvs, StorePath::as_str) {
        let built = build_batch(client, queries, batch, progress).await;
        if matches!(built, Err(BuildError::DiskFull { .. } | BuildError::NoSpace { .. }))
            && let Err(error) = crate::garbage::remove_unfinished(queries, batch).await
        {
            tracing::warn!(%error, "cannot delete the partial outputs of a build that filled the disk");
        }
        first_failure = first_failure.and(built);
    }
    first_failure
}

async fn build_batch(
    client: Client<'_>,
    queries: StoreQueries<'_>,
    drvs: &[StorePath],
    progress: &ProgressSink,
) -> Result<(), BuildError> {
    let command = NixCommand::new(client.nix, "build")
        .args(["build", "--no-link", "--keep-going"])
        .args(settings(client.limits))
        .args(client.caches.arguments())
        .args(["--extra-experimental-features", "nix-command flakes"])
        .args(["--log-format", "internal-json"])
        .args(drvs.iter().map(|drv| format!("{drv}^*")));
    let mut said = Interpreter::default();
    let running = command.run_sandboxed(client.cell, |line| {
        if let Some(told) = said.line(line) {
            progress(told);
        }
    });
    let finished = tokio::select! {
        finished = running => finished.map_err(command_error)?,
        // With its client nix-daemon ends the build, and removes what there is of it.
        left = disk_runs_out(client.space) => return Err(BuildError::DiskFull { mib: left.free >> 20 }),
    };
    if !finished.status.success() {
        return Err(failure(&said).unwrap_or_else(|| {
            command.failed(format!("{}: {}", finished.status, said.stderr_tail())).into()
        }));
    }
    check_outputs(queries, &command, drvs).await
}

/// Nix holds builders to no size, and servers and guests write to the same disk.
pub(crate) async fn disk_runs_out(space: SpaceOf) -> Space {
    loop {
        // What cannot be measured stops no build.
        if let Ok(space) = space(Path::new(STORE_DIR))
            && space.runs_out()
        {
            return space;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Those of Nix's settings that a client which nix-daemon does not trust may choose.
pub(crate) fn settings(limits: &BuildLimits) -> Vec<String> {
    let mut settings = vec![
        "--timeout".to_owned(),
        limits.timeout_s.to_string(),
        "--max-silent-time".to_owned(),
        limits.max_silent_s.to_string(),
    ];
    for (name, value) in [("--max-jobs", limits.max_jobs), ("--cores", limits.cores)] {
        settings.extend(value.into_iter().flat_map(|value| [name.to_owned(), value.to_string()]));
    }
    settings
}

/// What the client prints are the builders' logs.
fn command_error(error: NixCommandError) -> BuildError {
    match error {
        NixCommandError::Limit { limit: LimitReached::Output(limit), .. } => {
            BuildError::OutputLimit { mib: limit >> 20 }
        }
        other => BuildError::Command(other),
    }
}

/// Success is what the store says it is.
async fn check_outputs(
    queries: StoreQueries<'_>,
    command: &NixCommand,
    drvs: &[StorePath],
) -> Result<(), BuildError> {
    let outputs = queries.outputs(drvs).await?;
    match queries.missing(outputs).await?.first() {
        Some(path) => {
            let reason = format!("it succeeded, but {path} is not in the store");
            Err(command.unexpected(reason).into())
        }
        None => Ok(()),
    }
}

/// The first error that speaks of a derivation: with `--keep-going`, those that need it come later.
fn failure(said: &Interpreter) -> Option<BuildError> {
    said.faults().iter().find_map(|fault| {
        // "building of '…' timed out after 5 seconds", "… of silence"; in Nix 2.34 only the middle of that. What a builder
        // has printed comes below, and may have such words, too.
        if words(fault).lines().any(|line| line.contains("timed out after ") && line.contains(" seconds")) {
            let drv = fault.drv.as_ref().map(ToString::to_string);
            return Some(BuildError::TimeLimit { drv, message: words(fault) });
        }
        let drv = fault.drv.as_ref()?;
        let (message, log_tail) = (words(fault), said.log_tail(drv));
        let last = log_tail.iter().rev().take(STDERR_TAIL).map(String::as_str);
        if let Some(line) = last.chain(message.lines()).find(|line| line.contains(NO_SPACE)) {
            return Some(BuildError::NoSpace { drv: drv.to_string(), said: line.trim().to_owned() });
        }
        Some(BuildError::Failed { drv: drv.to_string(), message, log_tail })
    })
}

fn words(fault: &Fault) -> String {
    let told = |line: &&str| !LISTS.iter().any(|list| line.starts_with(list));
    let lines: Vec<&str> = fault.message.lines().take_while(told).collect();
    lines.join("\n")
}

#[cfg(test)]
mod tests;
