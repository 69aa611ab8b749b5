//! One user floods the leader of three real daemons, while another reads and writes through the same listener.

use anyhow::{Context as _, ensure};
use blixard_e2e::host::{Binaries, Host};
use blixard_e2e::runners::{self, Runner};
use blixard_e2e::step;
use serde::Deserialize;
use serde_json::Value;

use super::Size;
use crate::Outcome;
use crate::outcome::{Better, Limit, NO_LIMIT, Rounds};
use crate::servers::{cluster_status, form_cluster, leader_address};

/// `flooder` has the default rate limit.
const POLICY: &str = r#"{ outputs = _: { blixard.cluster = {
  tenants.default = { };
  users.flooder.roles.default = "viewer";
  users.other = { roles.default = "operator"; rateLimit = { perSecond = 1000; burst = 1000; }; };
}; }; }"#;

const READS_PER_SECOND: u32 = 200;
const WRITES_PER_SECOND: u32 = 50;
/// The other callers' p99 may double.
const P99_RATIO: f64 = 2.0;
/// The flood must reach this share of its rate, or the other results mean nothing.
const RATE_SHARE: f64 = 0.95;

/// The output of `blixard-bench api-calls`.
#[derive(Deserialize)]
struct Calls {
    /// Of the successful calls, in milliseconds.
    latencies: Vec<f64>,
    limited: u32,
    disconnected: u32,
    seconds: f64,
}

impl Calls {
    fn read(client: &Host, name: &str) -> anyhow::Result<Self> {
        let json = client.run_ok(&["cat", &format!("/root/{name}.json")])?;
        let mut calls: Self =
            serde_json::from_str(&json).with_context(|| format!("invalid figures for {name}"))?;
        calls.latencies.sort_by(f64::total_cmp);
        Ok(calls)
    }

    fn percentile(&self, percent: usize) -> f64 {
        self.latencies.get(self.latencies.len() * percent / 100).copied().unwrap_or(f64::NAN)
    }

    fn rate(&self) -> anyhow::Result<f64> {
        Ok(f64::from(u32::try_from(self.latencies.len())? + self.limited) / self.seconds)
    }
}

/// Forms a cluster with one VM on each server, and gives the client tokens for the leader.
pub(super) fn prepare(servers: &[Host], client: &Host, binaries: &Binaries) -> anyhow::Result<()> {
    let first = servers.first().context("no servers")?;
    form_cluster(servers, binaries)?;

    let pinned = |host: &Host| {
        let constraint =
            format!(r#"label = "blixard/node"; operator = "in"; values = [ "{}" ];"#, host.name());
        (format!("on-{}", host.name()), format!("placement.constraints = [ {{ {constraint} }} ];"))
    };
    let specs: Vec<_> = servers.iter().map(pinned).collect();
    let vms: Vec<_> = specs.iter().map(|(name, spec)| Runner::sleeper(name).with_spec(spec)).collect();
    runners::deploy(first, &vms)?;
    for host in servers {
        host.await_success("systemctl is-active blixard-lease")?;
    }

    first.write("/root/policy/flake.nix", POLICY, 0o644)?;
    first.run_ok(&["blixard", "cluster", "apply", "/root/policy"])?;
    let address = leader_address(servers)?;
    for user in ["flooder", "other"] {
        let token = first.run_ok(&["blixard", "token", "create", user, "--address", &address])?;
        client.write(&format!("/root/{user}.token"), token, 0o600)?;
    }
    client.copy_in(&binaries.writers, "/usr/local/bin/blixard-bench", 0o755)
}

pub(super) fn measure(
    servers: &[Host],
    client: &Host,
    size: &Size,
    outcome: &mut Outcome,
) -> anyhow::Result<()> {
    let first = servers.first().context("no servers")?;
    let (term_before, processes_before) = (term(first)?, vm_processes(servers)?);
    let (mut reads, mut writes, mut slowest_flood) = (Vec::new(), Vec::new(), f64::INFINITY);
    for _ in 0..size.floods {
        let [quiet_reads, quiet_writes] = round(client, size, false)?;
        let [flooded_reads, flooded_writes] = round(client, size, true)?;
        reads.push((flooded_reads, quiet_reads));
        writes.push((flooded_writes, quiet_writes));
        let flood = Calls::read(client, "flood")?;
        ensure!(flood.limited > 0, "the flood was not rate-limited");
        step::say(&format!("{} calls of the flood lost their connection", flood.disconnected));
        slowest_flood = slowest_flood.min(flood.rate()?);
    }

    let must = f64::from(size.flood_rate) * RATE_SHARE;
    outcome.add_limit(
        &Limit { metric: "rate of the flood", unit: "/s", ours: slowest_flood, must },
        Better::Higher,
    );
    for (name, rounds) in [("read", &reads), ("write", &writes)] {
        for (percent, must) in [(50, NO_LIMIT), (99, P99_RATIO)] {
            let metric = &format!("{name} p{percent}, flood ÷ quiet");
            let pairs = rounds
                .iter()
                .map(|(flooded, quiet)| (flooded.percentile(percent), quiet.percentile(percent)));
            outcome.add_rounds(&Rounds { metric, unit: "ms", pairs: pairs.collect(), must, goal: 1.0 });
        }
    }
    // An expired lease kills the host's VMs.
    let processes = vm_processes(servers)?;
    let missed = processes.iter().zip(&processes_before).filter(|(now, before)| now != before).count();
    let elections = term(first)? - term_before;
    for (metric, count) in [("hosts that missed a lease", u32::try_from(missed)?), ("elections", elections)] {
        outcome.add_limit(&Limit { metric, unit: "", ours: count.into(), must: 0.0 }, Better::Lower);
    }
    Ok(())
}

/// Returns the other user's reads and writes. A flood begins one second before them and ends one second after them.
fn round(client: &Host, size: &Size, flooded: bool) -> anyhow::Result<[Calls; 2]> {
    let calls = |user: &str, call: &str, rate: u32, seconds: u32| {
        format!(
            "blixard-bench api-calls --token-file {user}.token --rate {rate} --seconds {seconds} {call} default/on-n1"
        )
    };
    let flood =
        if flooded { calls("flooder", "read", size.flood_rate, size.seconds + 2) } else { "true".to_owned() };
    let reads = calls("other", "read", READS_PER_SECOND, size.seconds);
    let writes = calls("other", "write", WRITES_PER_SECOND, size.seconds);
    // A real flooder has its own CPUs, so the client of the flood runs at idle priority.
    client.shell(&format!(
        "chrt --idle 0 {flood} >flood.json & flood=$!; sleep 1
         {writes} >writes.json & writes=$!
         {reads} >reads.json; wait $writes; wait $flood"
    ))?;
    let results = [Calls::read(client, "reads")?, Calls::read(client, "writes")?];
    ensure!(results.iter().all(|calls| calls.limited == 0), "the other user was rate-limited");
    ensure!(results.iter().all(|calls| calls.disconnected == 0), "the other user lost a connection");
    Ok(results)
}

fn term(host: &Host) -> anyhow::Result<u32> {
    let term = cluster_status(host)?.get("term").and_then(Value::as_u64);
    Ok(u32::try_from(term.context("the status has no term")?)?)
}

/// Returns the process ID of each host's VM, or an empty string if it has none.
fn vm_processes(servers: &[Host]) -> anyhow::Result<Vec<String>> {
    let processes = servers.iter().map(|host| Ok(host.run(&["pgrep", "-xf", "sleep infinity"])?.stdout));
    let processes = processes.collect::<anyhow::Result<Vec<_>>>()?;
    ensure!(processes.iter().any(|process| !process.is_empty()), "no VM is running");
    Ok(processes)
}
