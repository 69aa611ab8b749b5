//! A unit that has the taps of another. Files stand for them.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use blixard_core::ports::units::{ObservedUnit, TransientUnit, UnitManager, UnitState};
use blixard_fakes::units::contract::{seen, until};
use blixard_types::unit::RunUnitName;

use crate::machine::{Machine, run, vm};
use crate::units::always;

const TAP: &str = "/run/blixard-test-tap";

#[tokio::test]
async fn taps_outlive_a_restart_and_are_gone_when_their_unit_is_stopped() -> Result<()> {
    let Some(machine) = Machine::get("a unit with taps").await? else {
        return Ok(());
    };
    let vm = vm("tapped")?;
    let tap_removals = ["/run/gone-already", TAP].map(|tap| vec!["rm".to_owned(), tap.to_owned()]).into();
    let unit = TransientUnit { restart: always(5), tap_removals, ..machine.unit(&vm) };
    let mut changes = machine.systemd.changes();
    // Twice: nothing of the first run is in the way of the second.
    for _ in 0..2 {
        run(&["touch", TAP]).await?;
        machine.systemd.start(unit.clone()).await?;
        let first =
            seen(&machine.systemd, &vm).await?.and_then(|unit| unit.main_pid).context("no process")?;
        run(&["kill", "-KILL", &first.to_string()]).await?;
        let is_new = |unit: &ObservedUnit| {
            unit.state == UnitState::Active && unit.main_pid.is_some_and(|pid| pid != first)
        };
        until(&machine.systemd, &mut changes, &vm, |unit| unit.is_some_and(is_new)).await?;
        ensure!(Path::new(TAP).exists(), "the tap went with a process that was started again");
        machine.systemd.stop(RunUnitName::of(&vm)).await?;
        ensure!(!Path::new(TAP).exists(), "the tap is left");
    }
    Ok(())
}
