//! A start that may be given up while it goes on: a guest that notifies may take all of its deadline to boot.

use std::time::Duration;

use blixard_core::ports::units::{TransientUnit, UnitError, UnitManager};
use tokio::sync::watch;

/// How long a start may take to end once its unit was stopped. It may not have made the unit by then.
const ENDS_WITHIN: Duration = Duration::from_secs(1);

/// Whether a start is still wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted {
    Yes,
    NoMore,
}

/// What became of a start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Begun {
    /// The unit runs.
    Yes,
    /// It was given up. Something of it may be left.
    Cancelled,
}

/// Starts a unit. When that is wanted no more the unit is stopped, which ends its job, and so the start.
pub(crate) async fn start(
    units: &dyn UnitManager,
    unit: TransientUnit,
    mut wanted: watch::Receiver<Wanted>,
) -> Result<Begun, UnitError> {
    if *wanted.borrow() == Wanted::NoMore {
        return Ok(Begun::Cancelled);
    }
    let name = unit.name.clone();
    let mut starting = units.start(unit);
    let cancelled = async {
        if wanted.wait_for(|wanted| *wanted == Wanted::NoMore).await.is_err() {
            // Nobody is there who could say so.
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        biased;
        started = &mut starting => return started.map(|()| Begun::Yes),
        () = cancelled => tracing::info!(unit = name.as_str(), "its start is wanted no more"),
    }
    loop {
        let ending = tokio::time::timeout(ENDS_WITHIN, &mut starting);
        let (ended, stopped) = tokio::join!(ending, units.stop(name.clone()));
        if let Err(error) = stopped {
            tracing::warn!(unit = name.as_str(), %error, "what is being started is not stopped");
        }
        if ended.is_ok() {
            return Ok(Begun::Cancelled);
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
    async fn a_guest_that_hangs_in_its_boot_holds_up_nobody_who_wants_something_else() {
        let vm: VmId = "acme/web".parse().unwrap();
        let units = FakeUnits::new();
        units.program("/bin/never-ready", FakeProgram::NeverReady);
        let (say, wanted) = watch::channel(Wanted::Yes);
        let mut starting = Box::pin(start(&units, unit(&vm), wanted.clone()));
        assert!(futures_util::poll!(&mut starting).is_pending());
        assert_eq!(units.unit(&vm).unwrap().state, UnitState::Activating);
        say.send(Wanted::NoMore).unwrap();
        let begun = tokio::time::timeout(Duration::from_secs(30), starting).await.expect("it goes on");
        assert_eq!(begun.unwrap(), Begun::Cancelled);
        assert!(units.unit(&vm).is_none(), "its unit is left");
        let calls = units.calls().len();
        assert_eq!(start(&units, unit(&vm), wanted).await.unwrap(), Begun::Cancelled);
        assert_eq!(units.calls().len(), calls, "what is not wanted is not begun");
    }
}
