//! Dependencies between a run unit and its virtiofsd unit.

use anyhow::{Context, Result, ensure};
use blixard_core::ports::units::{FilesUnit, TransientUnit, UnitError, UnitManager, UnitState};
use blixard_fakes::units::contract::{seen, until};
use blixard_model::VmId;
use blixard_model::unit::{FilesUnitName, RunUnitName};

use crate::machine::{Machine, run, vm};
use crate::units::always;

/// Command prefix that signals readiness and then executes the rest.
const READY: [&str; 4] = ["/usr/bin/systemd-notify", "--ready", "--exec", ";"];

/// A unit with `program` in place of virtiofsd.
fn served(machine: &Machine, vm: &VmId, program: &[&str]) -> TransientUnit {
    let argv = program.iter().map(|&word| word.to_owned()).collect();
    let files = FilesUnit { name: FilesUnitName::of(vm), argv, writable: vec!["/nowhere".to_owned()] };
    TransientUnit { files: Some(files), ..machine.unit(vm) }
}

/// Returns the PID of the VM's file server.
async fn server(vm: &VmId) -> Result<String> {
    let unit = FilesUnitName::of(vm).to_string();
    let pid = run(&["systemctl", "show", "--value", "--property=MainPID", &unit]).await?;
    Ok(pid.trim().to_owned())
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn file_server_starts_before_and_stops_with_unit() -> Result<()> {
    let machine = Machine::get().await?;
    let vm = vm("served")?;
    let serve = [&READY[..], &["/bin/sleep", "4322"]].concat();
    let mut changes = machine.systemd.changes();
    machine.systemd.start(TransientUnit { restart: always(5), ..served(&machine, &vm, &serve) }).await?;
    let first = seen(&machine.systemd, &vm).await?.context("not started")?;
    let serving = server(&vm).await?;
    ensure!(serving != "0", "the file server is not running");

    run(&["kill", "-KILL", &first.main_pid.context("no process")?.to_string()]).await?;
    let is_new = |than: Option<u32>| {
        move |unit: Option<&blixard_core::ports::units::ObservedUnit>| {
            unit.is_some_and(|unit| {
                unit.state == UnitState::Active && unit.main_pid.is_some() && unit.main_pid != than
            })
        }
    };
    let second = until(&machine.systemd, &mut changes, &vm, is_new(first.main_pid)).await?;
    ensure!(server(&vm).await? == serving, "the file server restarted with the run unit");

    run(&["kill", "-KILL", &serving]).await?;
    let second = second.and_then(|unit| unit.main_pid);
    let third = until(&machine.systemd, &mut changes, &vm, is_new(second)).await?;
    ensure!(server(&vm).await? != serving);
    ensure!(third.is_some_and(|unit| unit.epoch == first.epoch));

    machine.systemd.stop(RunUnitName::of(&vm)).await?;
    ensure!(run(&["pgrep", "-f", "sleep 4322"]).await.is_err(), "the file server is still running");
    Ok(())
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn failed_file_server_fails_start_cleanly() -> Result<()> {
    let machine = Machine::get().await?;
    let vm = vm("unserved")?;
    for restart in [always(3), machine.unit(&vm).restart] {
        let unit = TransientUnit { restart, ..served(&machine, &vm, &["/bin/false"]) };
        let refused = machine.systemd.start(unit).await;
        let expected = [FilesUnitName::of(&vm).to_string()];
        ensure!(matches!(&refused, Err(UnitError::Companion { units }) if *units == expected), "{refused:?}");
        machine.systemd.stop(RunUnitName::of(&vm)).await?;
        ensure!(seen(&machine.systemd, &vm).await?.is_none());
    }
    // The failure must not block the next start.
    let serve = [&READY[..], &["/bin/sleep", "4323"]].concat();
    machine.systemd.start(served(&machine, &vm, &serve)).await?;
    // Neither unit restarts, because this is a task.
    let mut changes = machine.systemd.changes();
    run(&["kill", "-KILL", &server(&vm).await?]).await?;
    until(&machine.systemd, &mut changes, &vm, |unit| unit.is_none_or(|unit| !unit.is_up())).await?;
    machine.systemd.stop(RunUnitName::of(&vm)).await?;
    ensure!(run(&["pgrep", "-f", "sleep 4323"]).await.is_err(), "the file server is still running");
    Ok(())
}
