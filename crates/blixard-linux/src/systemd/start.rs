//! Starts the systemd unit that runs a VM, and cleans up if the start fails.
//!
//! ```text
//! credentials ─▶ directory ─▶ StartTransientUnit ─▶ job ─ done ─▶ started
//!                               │ UnitExists         └── else ─▶ stop the unit ─▶ Job { result }
//!                               └─ if it has ended, unload it and retry; else Refused
//! ```

use std::time::Duration;

use blixard_core::ports::units::{FilesUnit, TransientUnit, UnitError, UnitState};
use tokio::time::timeout;

use super::bus::{Bus, BusLink, Companion, JobEnd, JobPath};
use super::error::CallError;
use super::settings::{BadUnit, Setting, settings};
use super::{cgroup, credentials, device_groups, directory, stop, table_unit, tap_unit, virtiofs_unit};

const ACTION: &str = "start";

/// The result string of a successful systemd job.
pub(crate) const DONE: &str = "done";

/// The result of a systemd job that did not run because a dependency failed.
const DEPENDENCY: &str = "dependency";

/// Extra time to wait for a start job beyond the unit's own timeouts, because systemd may be busy with other jobs.
pub(crate) const JOB_MARGIN: Duration = Duration::from_secs(30);

/// Starts a VM's systemd unit and waits for its start job to end.
pub(crate) async fn start(bus: &Bus, unit: &TransientUnit) -> Result<(), UnitError> {
    let name = unit.name.as_str();
    let refused = |reason: String| UnitError::Refused { action: ACTION, unit: name.to_owned(), reason };
    let settings = run_unit_settings(unit).await?;
    let auxiliary = companions(unit).map_err(|bad| refused(bad.to_string()))?;
    directory::prepare(&unit.working_directory, unit.account.as_ref()).await?;
    let link = bus.link()?;
    if let Some(files) = &unit.files
        && has_ended(&link, name).await.map_err(|error| error.during(ACTION, name))?
    {
        // Stop the virtiofsd unit left from the VM's earlier run, which would conflict with the new one.
        stop::stop(&link, files.name.as_str()).await?;
    }
    if has_leftover_process(&link, unit).await.map_err(|error| error.during(ACTION, name))? {
        return Err(refused("a process of the previous run has not exited yet".to_owned()));
    }
    // Wait for the start timeout plus the stop timeout, because systemd stops a unit after a failed start.
    let limit = Duration::from_millis(unit.start_timeout_ms.saturating_add(unit.stop_timeout_ms));
    let job = run_job(&link, name, &settings, &auxiliary);
    let result = match timeout(limit.saturating_add(JOB_MARGIN), job).await {
        Ok(result) => result.map_err(|error| error.during(ACTION, name))?,
        Err(_) => "timeout".to_owned(),
    };
    if result == DONE {
        return Ok(());
    }
    // Stop the unit after a failed start. Otherwise its restart policy would keep retrying a unit that the caller
    // considers not started.
    if let Err(error) = stop::stop(&link, name).await {
        tracing::warn!(unit = name, %error, "cannot stop the unit after a failed start");
    }
    // If the job's result is `dependency`, an auxiliary unit failed and the VM's own unit never started.
    let files = unit.files.iter().map(|files| files.name.to_string());
    let units: Vec<_> = files.chain(unit.namespace.iter().map(|_| unit.name.net_unit())).collect();
    if result == DEPENDENCY && !units.is_empty() {
        return Err(UnitError::Companion { units });
    }
    Err(UnitError::Job { action: ACTION, unit: name.to_owned(), result })
}

/// Returns the `StartTransientUnit` properties of a VM's own unit. Fails if the unit is invalid, or one of its
/// credentials is missing.
pub async fn run_unit_settings(unit: &TransientUnit) -> Result<Vec<Setting>, UnitError> {
    let name = unit.name.as_str();
    let refused = |reason: String| UnitError::Refused { action: ACTION, unit: name.to_owned(), reason };
    let mut settings = settings(unit).map_err(|bad| refused(bad.to_string()))?;
    settings.extend(virtiofs_unit::ties(unit));
    settings.extend(tap_unit::ties(unit));
    settings.extend(table_unit::ties(unit));
    settings.extend(credentials::settings(name, &credentials::find(&unit.credentials).await?));
    settings.extend(device_groups::settings(unit).await);
    Ok(settings)
}

/// Returns the auxiliary systemd units that the VM needs: for virtiofsd, its tap interfaces and its outbound limit.
fn companions(unit: &TransientUnit) -> Result<Vec<Companion>, BadUnit> {
    let companion = |files: &FilesUnit| {
        Ok(Companion { name: files.name.to_string(), settings: virtiofs_unit::settings(unit, files)? })
    };
    let of_network = [tap_unit::companion(unit), table_unit::companion(unit)];
    unit.files.iter().map(companion).chain(of_network.into_iter().flatten().map(Ok)).collect()
}

/// Whether a process remains from an earlier, unloaded systemd unit of this name. Such a process could still write to
/// the VM's volumes after the VM starts again.
async fn has_leftover_process(link: &BusLink, unit: &TransientUnit) -> Result<bool, CallError> {
    for group in unit.name.control_groups() {
        if cgroup::is_populated(&cgroup::directory(&group)).await
            && !link.is_loaded(unit.name.as_str()).await?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether no unit of that name is running or starting.
pub(crate) async fn has_ended(link: &BusLink, name: &str) -> Result<bool, CallError> {
    let unit = link.unit(name).await?;
    Ok(unit.is_none_or(|unit| matches!(unit.state(), UnitState::Ended { .. })))
}

/// Creates the systemd job that starts the unit, and waits for its result.
pub(crate) async fn run_job(
    link: &BusLink,
    name: &str,
    settings: &[Setting],
    auxiliary: &[Companion],
) -> Result<String, CallError> {
    let mut ticket = link.expect_job(name);
    let job = make_job(link, name, settings, auxiliary).await?;
    match link.job_end(&mut ticket, &job).await? {
        JobEnd::Result(result) => Ok(result),
        JobEnd::Missed => {
            let unit = link.unit(name).await?;
            let has_begun =
                unit.is_some_and(|unit| matches!(unit.state(), UnitState::Active | UnitState::Completed));
            Ok(if has_begun { DONE } else { "unknown" }.to_owned())
        }
    }
}

/// Creates the systemd job that starts the unit, first unloading an ended unit of the same name if needed.
pub(crate) async fn make_job(
    link: &BusLink,
    name: &str,
    settings: &[Setting],
    auxiliary: &[Companion],
) -> Result<JobPath, CallError> {
    match link.start_transient(name, settings, auxiliary).await {
        Err(CallError::UnitExists { reason }) => {
            if !has_ended(link, name).await? {
                return Err(CallError::UnitExists { reason });
            }
            stop::forget(link, name).await?;
            link.start_transient(name, settings, auxiliary).await
        }
        result => result,
    }
}
