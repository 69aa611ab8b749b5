//! `idle-cost`: what a thousand idle hosts cost their leader.
//!
//! The leader is a process built from the production crates, with its log on disk. A second process simulates the hosts
//! and sends their heartbeats over loopback, without TLS. Ten thousand VMs are placed on them. The leader's CPU time
//! per second comes from the kernel.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Context as _;
use blixard_e2e::Workspace;
use blixard_e2e::step;
use serde::Deserialize;

use super::outcome::{Better, Limit, median};
use super::{Bench, Outcome};

pub(crate) const BENCH: Bench = Bench {
    name: "idle-cost",
    measures: "1,000 hosts with heartbeats and 10,000 VMs: CPU time and memory of the leader",
    run,
};

const ROUNDS: u32 = 3;
const HOSTS: &str = "1000";
const VMS: &str = "10000";
const LISTEN: &str = "127.0.0.1:27440";

/// A quarter of a core, and an amount of memory that a small machine can spare.
const CPU_MS: f64 = 250.0;
const MEMORY_MIB: f64 = 400.0;
/// A tenth of the heartbeat interval.
const P99_MS: f64 = 100.0;
/// Half the heartbeat interval, so that no host comes close to lease expiry, even with the fast timings.
const LONGEST_MS: f64 = 500.0;
const LIMITS: [(&str, &str, f64); 5] = [
    ("CPU time per second", "ms", CPU_MS),
    ("memory", "MiB", MEMORY_MIB),
    ("p99 from a heartbeat to its grant", "ms", P99_MS),
    ("p99 while VMs are placed", "ms", P99_MS),
    ("maximum grant latency", "ms", LONGEST_MS),
];

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct LeaderResults {
    cpu_ms: f64,
    cpu_ms_without_vms: f64,
    memory_mib: f64,
    entries: u64,
    placing: (u64, u64),
}

fn run(workspace: &Workspace) -> anyhow::Result<Outcome> {
    step::build_release_programs(workspace, &["blixard-bench"])?;
    let program = workspace.target().join("release/blixard-bench");
    let rounds = (0..ROUNDS).map(|_| measure(workspace, &program)).collect::<Result<Vec<_>, _>>()?;
    let mut outcome = Outcome::new(BENCH.name, ROUNDS);
    for (index, (metric, unit, must)) in LIMITS.into_iter().enumerate() {
        let ours = median(rounds.iter().filter_map(|round| round.get(index).copied()).collect())
            .context("no rounds")?;
        outcome.add_limit(&Limit { metric, unit, ours, must }, Better::Lower);
    }
    Ok(outcome)
}

/// Returns a figure for each of [`LIMITS`].
fn measure(workspace: &Workspace, program: &Path) -> anyhow::Result<[f64; 5]> {
    let data = workspace.target().join("bench-idle-cost");
    if data.exists() {
        std::fs::remove_dir_all(&data).context("cannot remove the data of an earlier run")?;
    }
    let leader = Command::new(program)
        .args(["attended", "--listen", LISTEN, "--hosts", HOSTS, "--vms", VMS, "--seconds", "10", "--dir"])
        .arg(&data)
        .stdout(Stdio::piped())
        .spawn()
        .context("cannot start the leader")?;
    blixard_e2e::wait::until("the leader to listen", std::time::Duration::from_mins(1), || {
        use blixard_e2e::wait::Seen;
        Ok(match std::net::TcpStream::connect(LISTEN) {
            Ok(_) => Seen::Done(()),
            Err(error) => Seen::Instead(error.to_string()),
        })
    })?;
    let hosts = Command::new(program)
        .args(["attend", &format!("http://{LISTEN}"), "--hosts", HOSTS])
        .stdout(Stdio::piped())
        .spawn()
        .context("cannot start the hosts")?;
    let leader = leader.wait_with_output()?;
    anyhow::ensure!(leader.status.success(), "the leader process failed");
    let hosts = hosts.wait_with_output()?;
    anyhow::ensure!(hosts.status.success(), "the hosts process failed");
    std::fs::remove_dir_all(&data).context("cannot remove the leader's log")?;
    let of_leader: LeaderResults =
        serde_json::from_slice(&leader.stdout).context("cannot parse the leader's results")?;
    let of_hosts: HostResults =
        serde_json::from_slice(&hosts.stdout).context("cannot parse the hosts' results")?;
    let (from, to) = of_leader.placing;
    let is_placed = |at: u64| (from..=to).contains(&at);
    let all = GrantLatencies::select(&of_hosts, |_| true)?;
    let idle = GrantLatencies::select(&of_hosts, |at| !is_placed(at))?;
    let busy = GrantLatencies::select(&of_hosts, is_placed)?;
    step::say(&format!(
        "{:.0} ms of CPU time per second without VMs; {} entries during the measurement; {} grants, {} of \
         them full; placing the VMs took {} ms",
        of_leader.cpu_ms_without_vms,
        of_leader.entries,
        all.0.len(),
        of_hosts.whole,
        to - from
    ));
    for (when, waits) in [("while idle", &idle), ("while VMs are placed", &busy)] {
        let [half, most, longest] = [50, 99, 100].map(|percent| waits.percentile(percent));
        step::say(&format!("grant latency {when}: p50 {half:.1}, p99 {most:.1}, max {longest:.1} ms"));
    }
    Ok([of_leader.cpu_ms, of_leader.memory_mib, all.percentile(99), busy.percentile(99), all.percentile(100)])
}

/// The output of `blixard-bench attend`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct HostResults {
    whole: usize,
    /// When each heartbeat was sent, in milliseconds, and the wait for its grant, in microseconds.
    waits: Vec<(u64, u64)>,
}

/// Grant latencies in milliseconds, sorted in ascending order.
struct GrantLatencies(Vec<f64>);

impl GrantLatencies {
    /// Selects heartbeats by the Unix time of their sending, in milliseconds.
    fn select(hosts: &HostResults, includes: impl Fn(u64) -> bool) -> anyhow::Result<Self> {
        let waits = hosts.waits.iter().filter(|(at, _)| includes(*at));
        let in_ms = waits.map(|(_, micros)| Ok(f64::from(u32::try_from(*micros)?) / 1000.0));
        let mut waits = in_ms.collect::<anyhow::Result<Vec<_>>>()?;
        waits.sort_by(f64::total_cmp);
        Ok(Self(waits))
    }

    fn percentile(&self, percent: usize) -> f64 {
        let last = self.0.len().saturating_sub(1);
        self.0.get((self.0.len() * percent / 100).min(last)).copied().unwrap_or(f64::NAN)
    }
}
