//! What moving a VM sends to each simulated host, and how the map's streams affect grants.
//!
//! Three processes of `blixard-bench` take part: the leader, the hosts' heartbeats, and the hosts' map streams. Each
//! round moves one VM while the streams are open, and one while their process does not exist.

use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use blixard_e2e::step;
use blixard_e2e::{Workspace, wait};
use serde::Deserialize;

use super::Size;
use crate::Outcome;
use crate::grants::{GrantLatencies, HostResults};
use crate::helper::Helper;
use crate::outcome::{Better, Limit, NO_LIMIT, Rounds};

const LISTEN: &str = "127.0.0.1:27441";

/// How long grants are measured around one move. A move waits for one heartbeat of each of its two hosts.
const WINDOW: Duration = Duration::from_millis(2500);
/// Lets the leader finish opening or closing the streams.
const SETTLE: Duration = Duration::from_millis(500);

/// A move changes a VM's entry four times: it is stopping, unplaced, placed, and healthy.
const ENTRIES_PER_MOVE: f64 = 4.0;
/// Grants must be no slower. The excess over 1 is the tolerance for noise.
const GRANT_RATIO: f64 = 1.1;

/// One message that a host has received.
#[derive(Deserialize)]
struct Received {
    whole: bool,
    entries: u32,
    bytes: u32,
    /// The VM, if the message lists exactly one and that VM is healthy.
    healthy: Option<String>,
}

/// The most that any one host has received.
#[derive(Default, Clone, Copy)]
struct Traffic {
    entries: u32,
    bytes: u32,
}

impl Traffic {
    fn include(&mut self, hosts: &[Vec<Received>]) {
        for messages in hosts {
            self.entries = self.entries.max(messages.iter().map(|message| message.entries).sum());
            self.bytes = self.bytes.max(messages.iter().map(|message| message.bytes).sum());
        }
    }
}

/// The traffic of a run, and its periods as Unix times in milliseconds.
#[derive(Default)]
struct Observed {
    whole: Traffic,
    per_move: Traffic,
    with_streams: Vec<Range<u64>>,
    without_streams: Vec<Range<u64>>,
    /// While all hosts fetch the whole map at once.
    opening: Vec<Range<u64>>,
}

pub(super) fn measure(
    workspace: &Workspace,
    program: &Path,
    size: &Size,
    outcome: &mut Outcome,
) -> anyhow::Result<()> {
    let data = workspace.target().join("bench-network");
    if data.exists() {
        std::fs::remove_dir_all(&data).context("cannot remove the data of an earlier run")?;
    }
    let (hosts, vms) = (size.hosts.to_string(), size.vms.to_string());
    let arguments = ["network-leader", "--listen", LISTEN, "--hosts", &hosts, "--vms", &vms, "--dir"];
    let mut leader = Helper::start("the leader", Command::new(program).args(arguments).arg(&data))?;
    leader.line()?;
    let arguments = ["attend", &format!("http://{LISTEN}"), "--hosts", &hosts, "--report"];
    let mut heartbeats = Helper::start("the heartbeats", Command::new(program).args(arguments))?;
    leader.line()?;
    let observed = alternate(&mut leader, program, size)?;
    drop(leader);
    let grants = serde_json::from_str(&heartbeats.line()?).context("cannot parse the hosts' results")?;
    std::fs::remove_dir_all(&data).context("cannot remove the leader's log")?;
    judge_traffic(&observed, outcome);
    judge_grants(&observed, &grants, outcome)
}

/// Runs the rounds. Their order alternates, so two consecutive rounds share one set of streams.
fn alternate(leader: &mut Helper, program: &Path, size: &Size) -> anyhow::Result<Observed> {
    let mut observed = Observed::default();
    for _ in 0..size.rounds / 2 {
        std::thread::sleep(SETTLE);
        observed.without_streams.push(move_vm(leader)?.1);
        let mut streams = open_streams(program, size, &mut observed)?;
        std::thread::sleep(SETTLE);
        for _ in 0..2 {
            let (vm, window) = move_vm(leader)?;
            let received: Vec<Vec<Received>> = serde_json::from_str(&streams.request()?)?;
            let is_current = |messages: &&Vec<Received>| {
                messages.last().is_some_and(|last| last.healthy.as_ref() == Some(&vm))
            };
            let current = received.iter().filter(is_current).count();
            ensure!(
                current == size.hosts,
                "only {current} of {} hosts received the move of {vm}",
                size.hosts
            );
            observed.per_move.include(&received);
            observed.with_streams.push(window);
        }
        drop(streams);
        std::thread::sleep(SETTLE);
        observed.without_streams.push(move_vm(leader)?.1);
    }
    Ok(observed)
}

fn open_streams(program: &Path, size: &Size, observed: &mut Observed) -> anyhow::Result<Helper> {
    // Real hosts receive the map on their own CPUs, so this process must not take CPU time from the leader.
    let mut command = Command::new("chrt");
    command.args(["--idle", "0"]).arg(program);
    command.args(["network-watch", &format!("http://{LISTEN}"), "--hosts", &size.hosts.to_string()]);
    let begun = now()?;
    let mut streams = Helper::start("the map streams", &mut command)?;
    streams.line()?;
    observed.opening.push(begun..now()?);
    let received: Vec<Vec<Received>> = serde_json::from_str(&streams.request()?)?;
    let entries = u32::try_from(size.hosts + size.vms)?;
    let is_whole = |messages: &Vec<Received>| matches!(messages.as_slice(), [map] if map.whole && map.entries == entries);
    ensure!(received.iter().all(is_whole), "a host did not receive exactly one map of {entries} entries");
    observed.whole.include(&received);
    Ok(streams)
}

/// Moves a VM, and returns its name and the period of the measurement.
fn move_vm(leader: &mut Helper) -> anyhow::Result<(String, Range<u64>)> {
    let begun = now()?;
    let (vm, took) = wait::timed(|| leader.request());
    std::thread::sleep(WINDOW.saturating_sub(took).max(SETTLE / 2));
    Ok((vm?, begun..now()?))
}

fn now() -> anyhow::Result<u64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis().try_into()?)
}

fn judge_traffic(observed: &Observed, outcome: &mut Outcome) {
    let Observed { whole, per_move, .. } = observed;
    for (metric, unit, ours, must) in [
        ("one move, per host", "entries", per_move.entries, ENTRIES_PER_MOVE),
        ("one move, per host", "bytes", per_move.bytes, NO_LIMIT),
        ("the whole map", "entries", whole.entries, NO_LIMIT),
        ("the whole map", "bytes", whole.bytes, NO_LIMIT),
    ] {
        outcome.add_limit(&Limit { metric, unit, ours: ours.into(), must }, Better::Lower);
    }
}

fn judge_grants(observed: &Observed, grants: &HostResults, outcome: &mut Outcome) -> anyhow::Result<()> {
    let waits = |periods: &[Range<u64>]| -> anyhow::Result<Vec<GrantLatencies>> {
        periods.iter().map(|period| GrantLatencies::select(grants, |at| period.contains(&at))).collect()
    };
    let (with, without) = (waits(&observed.with_streams)?, waits(&observed.without_streams)?);
    for (name, percent) in [("p50", 50), ("p99", 99)] {
        let pairs: Vec<_> = with
            .iter()
            .zip(&without)
            .map(|(with, without)| (with.percentile(percent), without.percentile(percent)))
            .collect();
        step::say(&format!("{name} of grants in ms, with and without streams: {pairs:.2?}"));
        let metric = format!("grant {name}, against no streams");
        outcome.add_rounds(&Rounds { metric: &metric, unit: "ms", pairs, must: GRANT_RATIO, goal: 1.0 });
    }
    let durations: Vec<u64> = observed.opening.iter().map(|period| period.end - period.start).collect();
    step::say(&format!("milliseconds until all hosts had the whole map: {durations:?}"));
    let ours = waits(&observed.opening)?.iter().map(|waits| waits.percentile(100)).fold(f64::NAN, f64::max);
    let metric = "slowest grant during whole maps";
    outcome.add_limit(&Limit { metric, unit: "ms", ours, must: NO_LIMIT }, Better::Lower);
    Ok(())
}
