//! Graceful stop: runs the VM's shutdown program in a temporary systemd unit (the stop unit), and waits for the
//! hypervisor to exit.
//!
//! The program reads from a hypervisor that the guest may have compromised, so it gets the same sandbox.
//!
//! ```text
//! hypervisor running? ─ no ─▶ ended
//!   │ yes: its cgroup
//!   ▼
//! start the stop unit ─ done or already running ─▶ wait ─ hypervisor exits ─▶ ended   ┐ the stop unit
//!                     └ failed ─▶ still runs            └ timeout ─▶ still runs       ┘ is removed
//! ```
//! A guest with an agent is waited for even if the program fails.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use blixard_core::ports::units::{GracefulStop, ShutdownOutcome, UnitError};
use blixard_model::definition::ENV_AGENT;
use tokio::process::Command;
use tokio::time::timeout;

use super::bus::{BusLink, JobEnd};
use super::error::CallError;
use super::settings::{PATH, stop_settings};
use super::start::{DONE, make_job};
use super::{cgroup, stop};

const ACTION: &str = "request a shutdown of";

/// Requests a guest's shutdown and waits for its hypervisor to exit.
pub(crate) async fn shutdown(link: &BusLink, request: &GracefulStop) -> Result<ShutdownOutcome, UnitError> {
    let during = |error: CallError| error.during(ACTION, request.run.as_str());
    let Some(group) = group_of_hypervisor(link, request).await.map_err(during)? else {
        return Ok(ShutdownOutcome::Ended);
    };
    let limit = Duration::from_millis(request.timeout_ms);
    let outcome = match timeout(limit, run(link, request, &group)).await {
        Ok(outcome) => outcome.map_err(during),
        Err(_) => Ok(timed_out(request)),
    };
    stop::stop(link, request.name.as_str()).await?;
    outcome
}

/// Like [`shutdown`], but runs the program as a child process, because systemd starts no units during host shutdown.
/// The child inherits the sandbox of `blixard-drain.service`.
pub(crate) async fn shutdown_without_unit(
    link: &BusLink,
    request: &GracefulStop,
) -> Result<ShutdownOutcome, UnitError> {
    let during = |error: CallError| error.during(ACTION, request.run.as_str());
    let Some(group) = group_of_hypervisor(link, request).await.map_err(during)? else {
        return Ok(ShutdownOutcome::Ended);
    };
    let owner = request.account.as_ref().map(crate::account::numbers).transpose()?;
    // The shutdown program is killed on drop, when the guest has exited or the timeout has expired.
    let _child = match command(request, owner).spawn() {
        Ok(child) => child,
        Err(error) => return Ok(ShutdownOutcome::Runs { reason: format!("{}: {error}", request.program) }),
    };
    let exited =
        timeout(Duration::from_millis(request.timeout_ms), cgroup::left(&group, request.main_pid)).await;
    Ok(exited.map_or_else(|_| timed_out(request), |()| ShutdownOutcome::Ended))
}

fn timed_out(request: &GracefulStop) -> ShutdownOutcome {
    ShutdownOutcome::Runs { reason: format!("the guest did not shut down within {} ms", request.timeout_ms) }
}

/// Returns the hypervisor's cgroup, or `None` if it has exited.
async fn group_of_hypervisor(link: &BusLink, request: &GracefulStop) -> Result<Option<PathBuf>, CallError> {
    let unit = link.unit(request.run.as_str()).await?;
    let unit = unit.filter(|unit| unit.main_pid() == Some(request.main_pid));
    Ok(unit.and_then(|unit| unit.control_group()).map(|group| cgroup::directory(&group)))
}

async fn run(link: &BusLink, request: &GracefulStop, group: &Path) -> Result<ShutdownOutcome, CallError> {
    tokio::select! {
        biased;
        () = cgroup::left(group, request.main_pid) => return Ok(ShutdownOutcome::Ended),
        result = order(link, request) => {
            // The caller also asks the guest's agent, which may still succeed.
            if let Err(reason) = result? && !request.environment.contains_key(ENV_AGENT) {
                return Ok(ShutdownOutcome::Runs { reason });
            }
        }
    }
    cgroup::left(group, request.main_pid).await;
    Ok(ShutdownOutcome::Ended)
}

/// Runs the program that asks a guest to shut down. The inner error describes its failure.
async fn order(link: &BusLink, request: &GracefulStop) -> Result<Result<(), String>, CallError> {
    let name = request.name.as_str();
    let mut ticket = link.expect_job(name);
    let job = match make_job(link, name, &stop_settings(request), &[]).await {
        Ok(job) => job,
        // A previous daemon has already requested the guest's shutdown.
        Err(CallError::UnitExists { .. }) => return Ok(Ok(())),
        Err(error) => return Err(error),
    };
    Ok(match link.job_end(&mut ticket, &job).await? {
        JobEnd::Result(result) if result != DONE => {
            Err(format!("{} failed (`{result}`); see `journalctl -u '{name}'`", request.program))
        }
        JobEnd::Result(_) | JobEnd::Missed => Ok(()),
    })
}

#[expect(clippy::disallowed_methods, reason = "the adapter's one wrapper around the shutdown program")]
fn command(request: &GracefulStop, owner: Option<(u32, u32)>) -> Command {
    let mut command = Command::new(&request.program);
    command.env_clear().env("PATH", PATH).envs(&request.environment).current_dir(&request.working_directory);
    command.stdin(Stdio::null()).kill_on_drop(true);
    if let Some((user, group)) = owner {
        command.uid(user).gid(group);
    }
    command
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;

    use super::*;
    use crate::systemd::settings::tests::graceful_stop;

    #[test]
    fn shutdown_program_gets_same_path_as_units() {
        let command = command(&graceful_stop(), None);
        let mut variables: Vec<_> = command.as_std().get_envs().collect();
        variables.sort_unstable();
        let (main_pid, path) = (Some(OsStr::new("41")), Some(OsStr::new(PATH)));
        assert_eq!(variables, [(OsStr::new("MAINPID"), main_pid), (OsStr::new("PATH"), path)]);
    }
}
