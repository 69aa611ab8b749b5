//! Stops a systemd unit. It counts as stopped once its cgroup is empty and systemd has unloaded it.
//!
//! ```text
//! loaded? ─ no ─▶ stopped
//!   │ yes: its cgroup
//!   ▼
//! StopUnit ─▶ job done ─▶ cgroup empty ─▶ unit unloaded ─▶ stopped
//! ```
//! For a run unit, the cgroup is checked even if the unit is no longer loaded.

use std::time::Duration;

use blixard_core::ports::units::UnitError;
use blixard_model::unit::{FilesUnitName, RunUnitName};
use tokio::time::timeout;

use super::bus::{BusLink, JobEnd};
use super::cgroup;
use super::error::CallError;
use super::observed::UnitProperties;
use super::start::{DONE, JOB_MARGIN, has_ended};

const ACTION: &str = "stop";

/// Timeout for unloading a unit whose cgroup is empty. systemd normally does so in its next event loop iteration.
const FORGET_LIMIT: Duration = Duration::from_secs(5);
const FORGET_PAUSE: Duration = Duration::from_millis(5);

/// Stops a unit, and waits until its processes have exited and it is unloaded.
pub(crate) async fn stop(link: &BusLink, name: &str) -> Result<(), UnitError> {
    let during = |error: CallError| error.during(ACTION, name);
    let failed = |result: String| UnitError::Job { action: ACTION, unit: name.to_owned(), result };
    let Some(unit) = link.unit(name).await.map_err(during)? else {
        return Ok(());
    };
    let stopping = async {
        let result = run_job(link, name).await?;
        if result == DONE
            && let Some(group) = unit.control_group()
        {
            cgroup::emptied(&cgroup::directory(&group)).await;
        }
        Ok(result)
    };
    match timeout(limit(&unit), stopping).await {
        Ok(Ok(result)) if result == DONE => forget(link, name).await.map_err(during),
        Ok(Ok(result)) => Err(failed(result)),
        Ok(Err(error)) => Err(during(error)),
        Err(_) => Err(failed("timeout".to_owned())),
    }
}

/// Stops the systemd unit that runs a VM, and its auxiliary units. systemd unloads a unit even if a process survives
/// the kill timeout, so this also waits for the cgroup to empty.
pub(crate) async fn stop_run(link: &BusLink, unit: &RunUnitName) -> Result<(), UnitError> {
    stop(link, unit.as_str()).await?;
    // systemd would stop the VM's auxiliary units automatically. Stop them explicitly, so that this function can wait
    // for them.
    if let Some(files) = FilesUnitName::beside(unit) {
        stop(link, files.as_str()).await?;
    }
    stop(link, &unit.rbd_unit()).await?;
    stop(link, &unit.net_unit()).await?;
    stop(link, &unit.table_unit()).await?;
    let emptied = async {
        for group in unit.control_groups() {
            cgroup::emptied(&cgroup::directory(&group)).await;
        }
    };
    let failed =
        |_| UnitError::Job { action: ACTION, unit: unit.as_str().to_owned(), result: "timeout".to_owned() };
    timeout(JOB_MARGIN, emptied).await.map_err(failed)?;
    if let Err(error) = super::host_units::stop(link, unit).await {
        tracing::warn!(%unit, reason = error.reason(), "cannot stop the VM's target");
    }
    Ok(())
}

/// How long stopping this unit may take. systemd sends two rounds of kill signals, and waits for the unit's stop
/// timeout after each.
fn limit(unit: &UnitProperties) -> Duration {
    let stop_timeout = Duration::from_micros(unit.stop_timeout_us().unwrap_or_default());
    stop_timeout.saturating_mul(2).saturating_add(JOB_MARGIN)
}

/// Creates the systemd job that stops the unit, and waits for its result.
pub(crate) async fn run_job(link: &BusLink, name: &str) -> Result<String, CallError> {
    let mut ticket = link.expect_job(name);
    let job = match link.stop(name).await {
        Ok(job) => job,
        Err(CallError::NoSuchUnit) => return Ok(DONE.to_owned()),
        Err(error) => return Err(error),
    };
    match link.job_end(&mut ticket, &job).await? {
        JobEnd::Result(result) => Ok(result),
        JobEnd::Missed => Ok(if has_ended(link, name).await? { DONE } else { "unknown" }.to_owned()),
    }
}

/// Resets a systemd unit that has ended and waits until it is unloaded, so that it affects neither the VM's reported
/// state nor the next start.
pub(crate) async fn forget(link: &BusLink, name: &str) -> Result<(), CallError> {
    match link.reset_failed(name).await {
        Ok(()) => {}
        Err(CallError::NoSuchUnit) => return Ok(()),
        Err(error) => return Err(error),
    }
    let forgotten = async {
        while link.is_loaded(name).await? {
            tokio::time::sleep(FORGET_PAUSE).await;
        }
        Ok(())
    };
    timeout(FORGET_LIMIT, forgotten).await.unwrap_or_else(|_| {
        // Only warn: the unit has stopped, and another unit may just be keeping it loaded.
        tracing::warn!(unit = name, "an ended unit is still loaded");
        Ok(())
    })
}
