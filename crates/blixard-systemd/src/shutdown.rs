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
use std::time::Duration;

use blixard_core::ports::units::{GracefulStop, ShutdownOutcome, UnitError};
use blixard_types::spec::ENV_AGENT;
use tokio::time::timeout;

use crate::bus::{JobEnd, Link};
use crate::cgroup;
use crate::error::CallError;
use crate::settings::stop_settings;
use crate::start::{DONE, make_job};
use crate::stop;

const ACTION: &str = "request a shutdown of";

/// Requests a guest's shutdown and waits for its hypervisor to exit.
pub(crate) async fn shutdown(link: &Link, ask: &GracefulStop) -> Result<ShutdownOutcome, UnitError> {
    let during = |error: CallError| error.during(ACTION, ask.run.as_str());
    let Some(group) = group_of_hypervisor(link, ask).await.map_err(during)? else {
        return Ok(ShutdownOutcome::Ended);
    };
    let limit = Duration::from_millis(ask.timeout_ms);
    let asked = match timeout(limit, run(link, ask, &group)).await {
        Ok(asked) => asked.map_err(during),
        Err(_) => Ok(ShutdownOutcome::Runs {
            reason: format!("the guest did not shut down within {} ms", ask.timeout_ms),
        }),
    };
    stop::stop(link, ask.name.as_str()).await?;
    asked
}

/// Returns the hypervisor's cgroup, or `None` if it has exited.
async fn group_of_hypervisor(link: &Link, ask: &GracefulStop) -> Result<Option<PathBuf>, CallError> {
    let unit = link.unit(ask.run.as_str()).await?;
    let unit = unit.filter(|unit| unit.main_pid() == Some(ask.main_pid));
    Ok(unit.and_then(|unit| unit.control_group()).map(|group| cgroup::directory(&group)))
}

async fn run(link: &Link, ask: &GracefulStop, group: &Path) -> Result<ShutdownOutcome, CallError> {
    tokio::select! {
        biased;
        () = cgroup::left(group, ask.main_pid) => return Ok(ShutdownOutcome::Ended),
        result = order(link, ask) => {
            // The caller also asks the guest's agent, which may still succeed.
            if let Err(reason) = result? && !ask.environment.contains_key(ENV_AGENT) {
                return Ok(ShutdownOutcome::Runs { reason });
            }
        }
    }
    cgroup::left(group, ask.main_pid).await;
    Ok(ShutdownOutcome::Ended)
}

/// Runs the program that asks a guest to shut down. The inner error describes its failure.
async fn order(link: &Link, ask: &GracefulStop) -> Result<Result<(), String>, CallError> {
    let name = ask.name.as_str();
    let mut ticket = link.expect_job(name);
    let job = match make_job(link, name, &stop_settings(ask), &[]).await {
        Ok(job) => job,
        // A previous daemon has already requested the guest's shutdown.
        Err(CallError::UnitExists { .. }) => return Ok(Ok(())),
        Err(error) => return Err(error),
    };
    Ok(match link.job_end(&mut ticket, &job).await? {
        JobEnd::Result(result) if result != DONE => {
            Err(format!("{} failed (`{result}`); see `journalctl -u '{name}'`", ask.program))
        }
        JobEnd::Result(_) | JobEnd::Missed => Ok(()),
    })
}
