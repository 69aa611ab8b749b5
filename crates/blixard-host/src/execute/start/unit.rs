//! A cancellable unit start. A guest that notifies systemd when it is ready may keep the start pending until its boot
//! timeout.

use std::time::Duration;

use blixard_core::ports::units::{TransientUnit, UnitError, UnitManager};
use tokio_util::sync::CancellationToken;

use super::Attempt;

/// How long to wait for a cancelled VM start to end before stopping its unit again. The unit may not have existed at
/// the first stop.
const STOP_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Starts a unit. On cancellation, stops the unit, which ends its start job.
pub(super) async fn start(
    units: &dyn UnitManager,
    unit: TransientUnit,
    cancel: &CancellationToken,
) -> Result<Attempt, UnitError> {
    if cancel.is_cancelled() {
        return Ok(Attempt::Cancelled);
    }
    let name = unit.name.clone();
    let mut starting = units.start(unit);
    tokio::select! {
        biased;
        started = &mut starting => return started.map(|()| Attempt::Started),
        () = cancel.cancelled() => tracing::info!(unit = name.as_str(), "cancelling the start of a unit"),
    }
    loop {
        let ending = tokio::time::timeout(STOP_RETRY_DELAY, &mut starting);
        let (ended, stopped) = tokio::join!(ending, units.stop(name.clone()));
        if let Err(error) = stopped {
            tracing::warn!(unit = name.as_str(), %error, "cannot stop a starting unit");
        }
        if ended.is_ok() {
            return Ok(Attempt::Cancelled);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use blixard_core::ports::units::UnitState;
    use blixard_fakes::units::contract::Fixture;
    use blixard_fakes::units::{FakeProgram, FakeUnits};
    use blixard_model::VmId;

    use super::*;

    fn unit(vm: &VmId) -> TransientUnit {
        let argv = |program: &str| vec![program.to_owned()];
        let fixture = Fixture {
            state_dir: "/state".to_owned(),
            runtime_dir: "/run/vms".to_owned(),
            runs: argv("/bin/runs"),
            never_ready: argv("/bin/never-ready"),
            fails: argv("/bin/fails"),
            completes: argv("/bin/completes"),
            missing: argv("/bin/missing"),
        };
        fixture.unit(vm, &fixture.never_ready)
    }

    #[tokio::test]
    async fn hanging_start_can_be_cancelled() {
        let vm: VmId = "acme/web".parse().unwrap();
        let units = FakeUnits::new();
        units.program("/bin/never-ready", FakeProgram::NeverReady);
        let cancel = CancellationToken::new();
        let mut starting = Box::pin(start(&units, unit(&vm), &cancel));
        assert!(futures_util::poll!(&mut starting).is_pending());
        assert_eq!(units.unit(&vm).unwrap().state, UnitState::Activating);
        cancel.cancel();
        let begun =
            tokio::time::timeout(Duration::from_secs(30), starting).await.expect("the start did not end");
        assert_eq!(begun.unwrap(), Attempt::Cancelled);
        assert!(units.unit(&vm).is_none(), "the unit still exists");
        let calls = units.calls().len();
        assert_eq!(start(&units, unit(&vm), &cancel).await.unwrap(), Attempt::Cancelled);
        assert_eq!(units.calls().len(), calls, "a cancelled start must not call systemd");
    }
}
