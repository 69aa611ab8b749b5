//! Repeated failover measurements for benchmarks.

use std::time::Duration;

use super::super::cluster::await_voters;
use super::{LIMIT, Trio};
use crate::fixture::Fixture;
use crate::host::Host;
use crate::scenario::Context;
use crate::wait::{self, Seen};

const VM: &str = "sleeper-1";

/// Returns, per round, the time from killing a VM's host until its unit was active on another. The killed host may be
/// the leader.
///
/// # Errors
/// If the VM does not move, or runs twice.
pub fn time_host_deaths(context: &mut Context, profile: &str, rounds: u32) -> anyhow::Result<Vec<Duration>> {
    let trio = Trio::with(context, profile, Fixture::Sleepers(1), &[VM])?;
    let mut times = Vec::new();
    for _ in 0..rounds {
        let run = trio.run_of(VM)?;
        let (host, queried) = (trio.host(&run.host)?, trio.other_than(trio.host(&run.host)?)?);
        let before = times_back(queried)?;
        let killed = trio.watch.now();
        host.kill()?;
        let moved = trio.await_elsewhere(VM, &run.host)?;
        times.push(moved.from.saturating_sub(killed));
        host.boot()?;
        await_voters(queried, 3)?;
        wait::until("the host to return", LIMIT, || {
            let back = times_back(queried)?;
            Ok(if back > before { Seen::Done(()) } else { Seen::Instead(format!("{back} times")) })
        })?;
    }
    trio.check_never_twice()?;
    Ok(times)
}

fn times_back(queried: &Host) -> anyhow::Result<usize> {
    let events = queried.run(&["blixard", "events", "-o", "json", "--after", "0"])?.stdout;
    Ok(events.matches("node-back").count())
}
