//! Queries the state of failover: pauses, lease extensions and their events.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use blixard_model::lease_watchdog::{Until, WATCHDOG_STATUS, WatchdogStatus};
use serde_json::Value;

use super::LIMIT;
use crate::host::Host;
use crate::scenario::guest::field;
use crate::wait::{self, Seen};

/// The `failover` object of `blixard status`, which also works without a quorum.
pub(super) fn failover(queried: &Host) -> anyhow::Result<Value> {
    let output = queried.run(&["blixard", "status", "-o", "json"])?;
    let status: Value =
        serde_json::from_str(&output.stdout).map_err(|_| output.unexpected("printed no JSON"))?;
    status.get("failover").cloned().with_context(|| format!("no `failover` in {status}"))
}

/// Whether the list `key` of a `failover` object names the host.
pub(super) fn lists(failover: &Value, key: &str, host: &Host) -> bool {
    field(failover, key).as_array().is_some_and(|names| names.iter().any(|name| name == host.name()))
}

/// Waits until every host would be declared lost after its heartbeat timeout.
pub(crate) fn await_armed(queried: &Host) -> anyhow::Result<()> {
    wait::until("failover to be armed on every host", LIMIT, || {
        let failover = match failover(queried) {
            Ok(failover) => failover,
            Err(error) => return Ok(Seen::Instead(format!("{error:#}"))),
        };
        let is_empty = |key| field(&failover, key).as_array().is_some_and(Vec::is_empty);
        let armed = field(&failover, "paused") == false && ["disarmed", "extended"].into_iter().all(is_empty);
        Ok(if armed { Seen::Done(()) } else { Seen::Instead(failover.to_string()) })
    })
}

/// Whether a host's lease has no deadline.
pub(super) fn is_endless(host: &Host) -> anyhow::Result<bool> {
    Ok(host.run_ok(&["cat", WATCHDOG_STATUS])?.trim_end().ends_with("endless"))
}

/// The time until a host's lease watchdog kills its VMs.
pub(super) fn lease_left(host: &Host) -> anyhow::Result<Duration> {
    let status: WatchdogStatus = host.run_ok(&["cat", WATCHDOG_STATUS])?.parse()?;
    let Until::At(deadline) = status.until else { return Ok(Duration::MAX) };
    // `/proc/uptime` is not the boot clock in a container, but the test hosts share that clock with this process.
    let now = Duration::try_from(rustix::time::clock_gettime(rustix::time::ClockId::Boottime))?;
    Ok(Duration::from_millis(deadline).saturating_sub(now))
}

/// Counts the cluster's events of one kind.
pub(super) fn count_events(queried: &Host, kind: &str) -> anyhow::Result<usize> {
    let events = queried.run_ok(&["blixard", "events", "-o", "json", "--after", "0"])?;
    Ok(events.matches(&format!(r#""event":"{kind}""#)).count())
}

pub(super) fn check_none_lost(queried: &Host) -> anyhow::Result<()> {
    let lost = count_events(queried, "node-lost")?;
    ensure!(
        lost == 0,
        "a host was declared lost: {}",
        queried.run_ok(&["blixard", "events", "--after", "0"])?
    );
    Ok(())
}
