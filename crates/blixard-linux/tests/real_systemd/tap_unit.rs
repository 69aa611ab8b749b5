//! The tap unit, with plain files in place of taps.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use blixard_core::ports::units::{ObservedUnit, TransientUnit, UnitManager, UnitState};
use blixard_fakes::units::contract::{seen, until};
use blixard_model::unit::RunUnitName;

use crate::machine::{Machine, run, vm};
use crate::units::always;

const TAP: &str = "/run/blixard-test-tap";

#[tokio::test]
#[ignore = "needs a test host"]
async fn taps_survive_restart_and_are_removed_on_stop() -> Result<()> {
    let machine = Machine::get().await?;
    let vm = vm("tapped")?;
    let tap_removals = ["/run/gone-already", TAP].map(|tap| vec!["rm".to_owned(), tap.to_owned()]).into();
    let unit = TransientUnit { restart: always(5), tap_removals, ..machine.unit(&vm) };
    let mut changes = machine.systemd.changes();
    // The second round checks that the first left nothing behind.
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
        ensure!(Path::new(TAP).exists(), "the tap was removed during a restart");
        machine.systemd.stop(RunUnitName::of(&vm)).await?;
        ensure!(!Path::new(TAP).exists(), "the tap was not removed");
    }
    Ok(())
}
