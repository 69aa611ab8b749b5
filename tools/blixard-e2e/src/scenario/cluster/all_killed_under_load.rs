//! All daemons are repeatedly killed at once under load.

use std::time::Duration;

use anyhow::{Context as _, ensure};

use super::writers::{self, WriteKind};
use super::{await_equal_states, three};
use crate::host::Host;
use crate::scenario::Context;
use crate::wait;

const ROUNDS: usize = 30;
const WRITERS: u32 = 64;
/// Writes per host before each kill: more than one per writer.
const WRITES: usize = 100;
/// Logs are also compared at this interval, because compaction would hide an earlier divergence by the end.
const COMPARED_EVERY: usize = 10;
/// Entries that each log keeps before its newest checkpoint. Each is compared with the two other logs.
const KEPT: usize = 1000;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let hosts = three(context)?;
    let binaries = context.binaries()?;
    let [first, ..] = &hosts;
    let vms = writers::define_sleepers(first, WRITERS)?;
    let shares = vms.chunks(vms.len().div_ceil(hosts.len()));
    for (host, share) in hosts.iter().zip(shares) {
        writers::start(host, &binaries, WriteKind::Stop, share)?;
    }
    let mut times = Vec::new();
    for number in 1..=ROUNDS {
        let (round, took) = wait::timed(|| round(&hosts));
        round.with_context(|| format!("round {number}"))?;
        times.push(took);
        // The last comparison happens after the writers have stopped.
        if number.is_multiple_of(COMPARED_EVERY) && number < ROUNDS {
            compare_logs(&hosts).with_context(|| format!("after round {number}"))?;
        }
        at_once(&hosts, writers::resume)?;
    }
    let mut written = 0;
    for host in &hosts {
        let due = writers::stop(host)?;
        written += writers::acknowledged(host)?;
        for queried in &hosts {
            writers::check(&due, queried)?;
        }
    }
    let compared = compare_logs(&hosts)?;
    let longest = times.iter().max().copied().unwrap_or_default().as_secs_f64();
    let all = times.iter().sum::<Duration>().as_secs_f64();
    println!(
        "    {written} writes, {compared} entries equal; {ROUNDS} rounds in {all:.0} s, the longest {longest:.1} s"
    );
    Ok(())
}

fn compare_logs(hosts: &[Host]) -> anyhow::Result<usize> {
    let compared = writers::compare_logs(hosts)?;
    ensure!(compared >= 2 * KEPT, "only {compared} entries were compared");
    Ok(compared)
}

/// Leaves the writers paused.
fn round(hosts: &[Host]) -> anyhow::Result<()> {
    at_once(hosts, |host| writers::await_writes(host, WRITES))?;
    // systemd restarts them.
    at_once(hosts, |host| host.run_ok(&["systemctl", "kill", "--signal=KILL", "blixardd"]).map(drop))?;
    at_once(hosts, |host| writers::await_writes(host, 1).and_then(|()| writers::pause(host)))?;
    await_equal_states(hosts).map(drop)
}

/// Runs `work` on all hosts concurrently. This also shortens waits, during which writes pile up that every later round
/// replays.
fn at_once(hosts: &[Host], work: impl Fn(&Host) -> anyhow::Result<()> + Sync) -> anyhow::Result<()> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = hosts.iter().map(|host| scope.spawn(|| work(host))).collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().unwrap_or_else(|_| anyhow::bail!("the thread panicked")))
    })
}
