//! What ties a VM to its host's own units: the mounts that it waits for, and the target on which others depend.
//!
//! The hypervisor's unit requires neither, because a restart of one of them would then kill the guest.

use std::time::Duration;

use blixard_core::model::{first_name, second_name};
use blixard_core::ports::units::UnitError;
use blixard_model::unit::RunUnitName;
use blixard_model::{TenantName, VmId};
use tokio::time::timeout;

use super::bus::{BusLink, JobEnd};
use super::error::CallError;
use super::start::{DONE, has_ended, run_job};
use super::stop;

const START_LIMIT: Duration = Duration::from_mins(2);
/// A slow unit of the host must not hold up the VM's next placement.
const STOP_LIMIT: Duration = Duration::from_secs(5);

/// Both instances of a surge have the same target.
fn target_of(instance: &VmId) -> String {
    let vm = first_name(instance).unwrap_or_else(|| instance.clone());
    let tenant =
        if *vm.tenant() == TenantName::default() { String::new() } else { format!("{}.", vm.tenant()) };
    format!("blixard-vm@{tenant}{}.target", vm.name())
}

pub(crate) async fn start(link: &BusLink, vm: &VmId, paths: Vec<String>) -> Result<(), UnitError> {
    if !paths.is_empty() {
        let name = RunUnitName::of(vm).as_str().replace("-run.service", "-mnt.service");
        let subject = format!("the mounts of {}", paths.join(", "));
        let settings = [
            ("Type", "oneshot".into()),
            ("CollectMode", "inactive-or-failed".into()),
            ("ExecStart", vec![("/bin/sh", vec!["sh", "-c", ":"], false)].into()),
            ("RequiresMountsFor", paths.into()),
        ];
        // An earlier attempt may still wait.
        stop::stop(link, &name).await?;
        await_start(subject, run_job(link, &name, &settings, &[])).await?;
    }
    let target = target_of(vm);
    let job = async {
        let mut ticket = link.expect_job(&target);
        let job = match link.start(&target).await {
            // An installation by hand may lack the template.
            Err(CallError::NoSuchUnit) => return Ok(DONE.to_owned()),
            job => job?,
        };
        Ok(match link.job_end(&mut ticket, &job).await? {
            JobEnd::Result(result) => result,
            JobEnd::Missed => if has_ended(link, &target).await? { "unknown" } else { DONE }.to_owned(),
        })
    };
    await_start(target.clone(), job).await
}

async fn await_start(
    unit: String,
    job: impl Future<Output = Result<String, CallError>>,
) -> Result<(), UnitError> {
    let result = timeout(START_LIMIT, job).await.unwrap_or_else(|_| Ok("timeout".to_owned()));
    let result = result.map_err(|error| error.during("start", &unit))?;
    if result == DONE { Ok(()) } else { Err(UnitError::Job { action: "start", unit, result }) }
}

pub(crate) async fn stop(link: &BusLink, run: &RunUnitName) -> Result<(), CallError> {
    let Some(vm) = RunUnitName::vm(run.as_str()) else { return Ok(()) };
    if let Some(other) = first_name(&vm).or_else(|| second_name(&vm))
        && !has_ended(link, RunUnitName::of(&other).as_str()).await?
    {
        return Ok(());
    }
    let target = target_of(&vm);
    if link.is_loaded(&target).await? {
        timeout(STOP_LIMIT, stop::run_job(link, &target)).await.ok().transpose()?;
    }
    Ok(())
}
