//! Builds derivations, and selects the error to report when a build fails.

use std::path::Path;
use std::time::Duration;

use blixard_core::ports::nix::{BuildError, NixCommandError, ProgressSink};
use blixard_core::ports::sandbox::LimitReached;
use blixard_core::store::disk_reserve::Space;
use blixard_model::{STORE_DIR, StorePath};

use crate::batches::batches;
use crate::caches::Caches;
use crate::cli::BuildLimits;
use crate::command::{NixCommand, SandboxProfile};
use crate::internal_json::{Fault, Interpreter};
use crate::query::StoreQueries;
use crate::upload_spool::space;

/// The headings in Nix's build error message at which the summary ends. The output paths and log lines below them are
/// reported separately.
const LISTS: [&str; 3] = ["Output paths:", "Last ", "last "];

/// Interval between checks of the free disk space during a build. A fast disk writes about 500 MB in that time, which
/// is less than the space that is kept in reserve.
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The text that identifies a full disk in a build log: `strerror(ENOSPC)` in glibc and musl. Nix removes a failed
/// builder's files, so checking the disk afterwards is too late.
const NO_SPACE: &str = "No space left on device";
/// Number of final lines of a build log that are searched for the cause of a failure. After the cause, `make` prints
/// one more line per recursion level.
const STDERR_TAIL: usize = 5;

/// The sandboxed Nix client that requests builds from nix-daemon, and its settings.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Client<'a> {
    pub(crate) nix: &'a Path,
    pub(crate) profile: &'a SandboxProfile,
    pub(crate) limits: &'a BuildLimits,
    pub(crate) caches: &'a Caches,
}

/// Builds all outputs of the derivations. After a failure, independent derivations are still built.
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
        .with_flakes_and_json_log()
        .args(drvs.iter().map(|drv| format!("{drv}^*")));
    let mut nix_log = Interpreter::default();
    let running = command.run_sandboxed(client.profile, |line| {
        if let Some(reported) = nix_log.line(line) {
            progress(reported);
        }
    });
    let finished = tokio::select! {
        finished = running => finished.map_err(command_error)?,
        // Returning kills the Nix client process. nix-daemon then cancels the build and removes its files.
        left = disk_runs_out() => return Err(BuildError::DiskFull { mib: left.free >> 20 }),
    };
    if !finished.status.success() {
        return Err(failure(&nix_log).unwrap_or_else(|| {
            command.failed(format!("{}: {}", finished.status, nix_log.stderr_tail())).into()
        }));
    }
    let outputs = queries.outputs(drvs).await?;
    if let Some(path) = queries.missing(outputs).await?.first() {
        return Err(command.unexpected(format!("exit status 0, but {path} is not in the store")).into());
    }
    Ok(())
}

/// Returns once the Nix store's disk is almost full. Nix does not limit a build's size, and servers and guests share
/// the disk.
pub(crate) async fn disk_runs_out() -> Space {
    loop {
        // A failed measurement does not stop the build.
        if let Ok(space) = space(Path::new(STORE_DIR))
            && space.runs_out()
        {
            return space;
        }
        tokio::time::sleep(DISK_CHECK_INTERVAL).await;
    }
}

/// Returns the build limits as Nix options, using only those that nix-daemon accepts from untrusted clients.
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

/// Converts the failure of a `nix` build command. The command's output consists of the build logs, so exceeding its
/// output limit is reported as exceeding the log limit.
fn command_error(error: NixCommandError) -> BuildError {
    match error {
        NixCommandError::Limit { limit: LimitReached::Output(limit), .. } => {
            BuildError::OutputLimit { mib: limit >> 20 }
        }
        other => BuildError::Command(other),
    }
}

/// Returns the first Nix error that names a derivation. With `--keep-going`, the errors of its dependents follow it.
fn failure(nix_log: &Interpreter) -> Option<BuildError> {
    nix_log.faults().iter().find_map(|fault| {
        // Matches "building of '…' timed out after 5 seconds" and "… of silence"; Nix 2.34 prints only the middle part.
        // Only the summary is searched, because the builder's log may contain the same words.
        if summary(fault).lines().any(|line| line.contains("timed out after ") && line.contains(" seconds")) {
            let drv = fault.drv.as_ref().map(ToString::to_string);
            return Some(BuildError::TimeLimit { drv, message: summary(fault) });
        }
        let drv = fault.drv.as_ref()?;
        let (message, log_tail) = (summary(fault), nix_log.log_tail(drv));
        let last = log_tail.iter().rev().take(STDERR_TAIL).map(String::as_str);
        if let Some(line) = last.chain(message.lines()).find(|line| line.contains(NO_SPACE)) {
            return Some(BuildError::NoSpace { drv: drv.to_string(), said: line.trim().to_owned() });
        }
        Some(BuildError::Failed { drv: drv.to_string(), message, log_tail })
    })
}

fn summary(fault: &Fault) -> String {
    let reported = |line: &&str| !LISTS.iter().any(|list| line.starts_with(list));
    let lines: Vec<&str> = fault.message.lines().take_while(reported).collect();
    lines.join("\n")
}

#[cfg(test)]
mod tests;
