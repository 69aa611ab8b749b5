//! A start: secrets, directory, transient unit, job.
//!
//! Owns: the order of these, and that nothing is left of a unit that did not start. Refuses to
//! know: why the unit should run.
//!
//! ```text
//! secrets ─▶ directory ─▶ StartTransientUnit ─▶ job ─ done ─▶ started
//!                │ UnitExists         └── else ─▶ stop what is left ─▶ Job { result }
//!                └─ ended? forget it, once more │ else Refused
//! ```

use std::time::Duration;

use blixard_core::ports::units::{FilesUnit, TransientUnit, UnitError, UnitState};
use tokio::time::timeout;

use crate::bus::{Bus, Companion, JobEnd, JobPath, Link};
use crate::cgroup;
use crate::credentials;
use crate::device_groups;
use crate::directory;
use crate::error::CallError;
use crate::settings::{BadUnit, Setting, settings};
use crate::stop;
use crate::tap_unit;
use crate::virtiofs_unit;

const ACTION: &str = "start";

/// systemd's word for a job that has done what it should.
pub(crate) const DONE: &str = "done";

/// Its word for one that was not begun, because another has failed.
const DEPENDENCY: &str = "dependency";

/// How much longer than the unit's own limits its job may take: systemd may be busy with others.
pub(crate) const JOB_MARGIN: Duration = Duration::from_secs(30);

/// Starts a unit and waits for its job.
pub(crate) async fn start(bus: &Bus, unit: &TransientUnit) -> Result<(), UnitError> {
    let name = unit.name.as_str();
    let refused = |reason: String| UnitError::Refused { action: ACTION, unit: name.to_owned(), reason };
    let mut settings = settings(unit).map_err(|bad| refused(bad.to_string()))?;
    let beside = companions(unit).map_err(|bad| refused(bad.to_string()))?;
    settings.extend(virtiofs_unit::ties(unit));
    settings.extend(tap_unit::ties(unit));
    settings.extend(credentials::settings(name, &credentials::find(&unit.credentials).await?));
    settings.extend(device_groups::settings(unit).await);
    directory::prepare(&unit.working_directory, unit.account.as_ref()).await?;
    let link = bus.link()?;
    if let Some(files) = &unit.files
        && has_ended(&link, name).await.map_err(|error| error.during(ACTION, name))?
    {
        // What served an earlier run would be in the way.
        stop::stop(&link, files.name.as_str()).await?;
    }
    if has_leftover_process(&link, unit).await.map_err(|error| error.during(ACTION, name))? {
        return Err(refused("a process of its last run is left, which the kernel has not ended".to_owned()));
    }
    // A start that fails is followed by a stop, in systemd too.
    let limit = Duration::from_millis(unit.start_timeout_ms.saturating_add(unit.stop_timeout_ms));
    let job = run_job(&link, name, &settings, &beside);
    let result = match timeout(limit.saturating_add(JOB_MARGIN), job).await {
        Ok(result) => result.map_err(|error| error.during(ACTION, name))?,
        Err(_) => "timeout".to_owned(),
    };
    if result == DONE {
        return Ok(());
    }
    // A restart policy would go on with what the caller takes for not started.
    if let Err(error) = stop::stop(&link, name).await {
        tracing::warn!(unit = name, %error, "what is left of a failed start is not stopped");
    }
    // It has not been tried, then; the other has.
    let failed =
        unit.files.as_ref().filter(|_| result == DEPENDENCY).map_or(name, |files| files.name.as_str());
    Err(UnitError::Job { action: ACTION, unit: failed.to_owned(), result })
}

/// The units that serve it files and have its taps, where it needs them.
fn companions(unit: &TransientUnit) -> Result<Vec<Companion>, BadUnit> {
    let companion = |files: &FilesUnit| {
        Ok(Companion { name: files.name.to_string(), settings: virtiofs_unit::settings(unit, files)? })
    };
    unit.files.iter().map(companion).chain(tap_unit::companion(unit).map(Ok)).collect()
}

/// Whether systemd has forgotten a unit of this name of which a process is left. It may write to what the next
/// run has.
async fn has_leftover_process(link: &Link, unit: &TransientUnit) -> Result<bool, CallError> {
    for group in unit.name.control_groups() {
        if cgroup::is_populated(&cgroup::directory(&group)).await
            && !link.is_loaded(unit.name.as_str()).await?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether nothing of that name runs, or is about to.
async fn has_ended(link: &Link, name: &str) -> Result<bool, CallError> {
    let unit = link.unit(name).await?;
    Ok(unit.is_none_or(|unit| matches!(unit.state(), UnitState::Ended { .. })))
}

/// Makes the start job and waits for its result.
async fn run_job(
    link: &Link,
    name: &str,
    settings: &[Setting],
    beside: &[Companion],
) -> Result<String, CallError> {
    let mut ticket = link.expect_job(name);
    let job = make_job(link, name, settings, beside).await?;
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

/// Makes the start job; what is left of an ended unit of that name does not keep it from doing so.
pub(crate) async fn make_job(
    link: &Link,
    name: &str,
    settings: &[Setting],
    beside: &[Companion],
) -> Result<JobPath, CallError> {
    match link.start_transient(name, settings, beside).await {
        Err(CallError::UnitExists { reason }) => {
            if !has_ended(link, name).await? {
                return Err(CallError::UnitExists { reason });
            }
            stop::forget(link, name).await?;
            link.start_transient(name, settings, beside).await
        }
        result => result,
    }
}
