//! The lease watchdog with a real systemd. Requires `blixard-lease` and its units to be installed.

use std::time::Duration;

use anyhow::Result;
use blixard_core::ports::Clock;
use blixard_core::time::{BootMillis, RawMillis, UnixMillis};
use blixard_fakes::lease_watchdog::contract;
use blixard_linux::systemd::SystemdWatchdog;

use crate::machine::Machine;

struct BootClock;

impl Clock for BootClock {
    fn wall(&self) -> UnixMillis {
        UnixMillis(0)
    }

    fn boot(&self) -> BootMillis {
        let uptime = std::fs::read_to_string("/proc/uptime").unwrap_or_default();
        let seconds = uptime.split(' ').next().and_then(|text| text.parse().ok()).unwrap_or_default();
        BootMillis(u64::try_from(Duration::from_secs_f64(seconds).as_millis()).unwrap_or(u64::MAX))
    }

    fn raw(&self) -> RawMillis {
        RawMillis(self.boot().0)
    }
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn lease_watchdog_passes_contract() -> Result<()> {
    let machine = Machine::get().await?;
    crate::machine::run(&["systemctl", "stop", "blixardd", "blixard-lease"]).await.ok();
    contract::keeps(&SystemdWatchdog::new(&machine.systemd), &BootClock).await?;
    crate::machine::run(&["systemctl", "stop", "blixard-lease"]).await.map(drop)
}
