//! A cancellable unit start. A guest that notifies systemd when it is ready may keep the start pending until its boot
//! timeout.

use std::time::Duration;

use blixard_core::ports::units::{TransientUnit, UnitError, UnitManager};
use tokio::sync::watch;

/// How long to wait for a cancelled VM start to end before stopping its unit again. The unit may not have existed at
/// the first stop.
const STOP_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Whether a VM start that is in progress should continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted {
    Yes,
    NoMore,
}

/// The outcome of starting a VM's systemd unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartOutcome {
    /// The VM's systemd unit was started.
    Yes,
    /// The VM's start was cancelled, and its unit or devices may need cleaning up.
    Cancelled,
}

/// Starts a unit. On cancellation, stops the unit, which ends its start job.
pub(crate) async fn start(
    units: &dyn UnitManager,
    unit: TransientUnit,
    mut wanted: watch::Receiver<Wanted>,
) -> Result<StartOutcome, UnitError> {
    if *wanted.borrow() == Wanted::NoMore {
        return Ok(StartOutcome::Cancelled);
    }
    let name = unit.name.clone();
    let mut starting = units.start(unit);
    let cancelled = async {
        if wanted.wait_for(|wanted| *wanted == Wanted::NoMore).await.is_err() {
            // The agent dropped the cancellation channel, so the VM's start can no longer be cancelled.
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        biased;
        started = &mut starting => return started.map(|()| StartOutcome::Yes),
        () = cancelled => tracing::info!(unit = name.as_str(), "cancelling the start of a unit"),
    }
    loop {
        let ending = tokio::time::timeout(STOP_RETRY_DELAY, &mut starting);
        let (ended, stopped) = tokio::join!(ending, units.stop(name.clone()));
        if let Err(error) = stopped {
            tracing::warn!(unit = name.as_str(), %error, "cannot stop a starting unit");
        }
        if ended.is_ok() {
            return Ok(StartOutcome::Cancelled);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use blixard_core::ports::units::UnitState;
    use blixard_fakes::units::contract::Fixture;
    use blixard_fakes::units::{FakeProgram, FakeUnits};
    use blixard_types::VmId;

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
        let (wanted_sender, wanted) = watch::channel(Wanted::Yes);
        let mut starting = Box::pin(start(&units, unit(&vm), wanted.clone()));
        assert!(futures_util::poll!(&mut starting).is_pending());
        assert_eq!(units.unit(&vm).unwrap().state, UnitState::Activating);
        wanted_sender.send(Wanted::NoMore).unwrap();
        let begun =
            tokio::time::timeout(Duration::from_secs(30), starting).await.expect("the start did not end");
        assert_eq!(begun.unwrap(), StartOutcome::Cancelled);
        assert!(units.unit(&vm).is_none(), "the unit still exists");
        let calls = units.calls().len();
        assert_eq!(start(&units, unit(&vm), wanted).await.unwrap(), StartOutcome::Cancelled);
        assert_eq!(units.calls().len(), calls, "a cancelled start must not call systemd");
    }
}
