//! A unit that serves files to another: systemd ties the two together.

use anyhow::{Context, Result, ensure};
use blixard_core::ports::units::{FilesUnit, TransientUnit, UnitError, UnitManager, UnitState};
use blixard_fakes::units::contract::{seen, until};
use blixard_types::VmId;
use blixard_types::unit::{FilesUnitName, RunUnitName};

use crate::machine::{Machine, run, vm};
use crate::units::always;

/// Runs this, and says first that it is ready.
const READY: [&str; 4] = ["/usr/bin/systemd-notify", "--ready", "--exec", ";"];

/// A unit that is served files by this program.
fn served(machine: &Machine, vm: &VmId, program: &[&str]) -> TransientUnit {
    let argv = program.iter().map(|&word| word.to_owned()).collect();
    let files = FilesUnit { name: FilesUnitName::of(vm), argv, writable: vec!["/nowhere".to_owned()] };
    TransientUnit { files: Some(files), ..machine.unit(vm) }
}

/// The process that serves a vm.
async fn server(vm: &VmId) -> Result<String> {
    let unit = FilesUnitName::of(vm).to_string();
    let pid = run(&["systemctl", "show", "--value", "--property=MainPID", &unit]).await?;
    Ok(pid.trim().to_owned())
}

#[tokio::test]
async fn what_serves_files_comes_before_its_unit_and_goes_with_it() -> Result<()> {
    let Some(machine) = Machine::get("a unit with files").await? else {
        return Ok(());
    };
    let vm = vm("served")?;
    let serve = [&READY[..], &["/bin/sleep", "4322"]].concat();
    let mut changes = machine.systemd.changes();
    machine.systemd.start(TransientUnit { restart: always(5), ..served(&machine, &vm, &serve) }).await?;
    let first = seen(&machine.systemd, &vm).await?.context("not started")?;
    let serving = server(&vm).await?;
    ensure!(serving != "0", "nothing serves");

    run(&["kill", "-KILL", &first.main_pid.context("no process")?.to_string()]).await?;
    let is_new = |than: Option<u32>| {
        move |unit: Option<&blixard_core::ports::units::ObservedUnit>| {
            unit.is_some_and(|unit| {
                unit.state == UnitState::Active && unit.main_pid.is_some() && unit.main_pid != than
            })
        }
    };
    let second = until(&machine.systemd, &mut changes, &vm, is_new(first.main_pid)).await?;
    ensure!(server(&vm).await? == serving, "the server went with the process that it serves");

    run(&["kill", "-KILL", &serving]).await?;
    let second = second.and_then(|unit| unit.main_pid);
    let third = until(&machine.systemd, &mut changes, &vm, is_new(second)).await?;
    ensure!(server(&vm).await? != serving);
    ensure!(third.is_some_and(|unit| unit.epoch == first.epoch));

    machine.systemd.stop(RunUnitName::of(&vm)).await?;
    ensure!(run(&["pgrep", "-f", "sleep 4322"]).await.is_err(), "what serves is left");
    Ok(())
}

#[tokio::test]
async fn a_unit_does_not_start_without_what_serves_it_and_nothing_is_left() -> Result<()> {
    let Some(machine) = Machine::get("files that nobody serves").await? else {
        return Ok(());
    };
    let vm = vm("unserved")?;
    for restart in [always(3), machine.unit(&vm).restart] {
        let unit = TransientUnit { restart, ..served(&machine, &vm, &["/bin/false"]) };
        let refused = machine.systemd.start(unit).await;
        let named = |unit: &str| unit == FilesUnitName::of(&vm).as_str();
        ensure!(matches!(&refused, Err(UnitError::Job { unit, .. }) if named(unit)), "{refused:?}");
        machine.systemd.stop(RunUnitName::of(&vm)).await?;
        ensure!(seen(&machine.systemd, &vm).await?.is_none());
    }
    // And what is left of it does not keep the next from starting.
    let serve = [&READY[..], &["/bin/sleep", "4323"]].concat();
    machine.systemd.start(served(&machine, &vm, &serve)).await?;
    // It runs once: systemd starts neither again.
    let mut changes = machine.systemd.changes();
    run(&["kill", "-KILL", &server(&vm).await?]).await?;
    until(&machine.systemd, &mut changes, &vm, |unit| unit.is_none_or(|unit| !unit.is_up())).await?;
    machine.systemd.stop(RunUnitName::of(&vm)).await?;
    ensure!(run(&["pgrep", "-f", "sleep 4323"]).await.is_err(), "what serves is left");
    Ok(())
}
