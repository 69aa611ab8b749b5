//! Load generators that count acknowledged writes (`blixard-bench writers`), and checks of the resulting state.
//!
//! A write sets a VM's desired state, and is retried with the same request ID until it is acknowledged. Each VM counts
//! these requests, so a lost or duplicated write changes its count.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use crate::fixture::{self, Fixture};
use crate::host::{Binaries, Host};
use crate::wait::{self, Seen};

const PROGRAM: &str = "/usr/local/bin/blixard-bench";
const DIR: &str = "/run/writers";

/// The kind of writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteKind {
    /// Alternate start and stop, which also loads the host.
    Toggle,
    /// Only stop, which only loads the log.
    Stop,
}

/// Deploys sleeper VMs to write to, and returns their names.
pub(super) fn deploy_sleepers(host: &Host, count: u32) -> anyhow::Result<Vec<String>> {
    fixture::deploy(host, Fixture::Sleepers(count))?;
    Ok(names(count))
}

/// Like `deploy_sleepers`, but the VMs may exceed the capacity. Unplaced VMs still accept writes.
pub(super) fn define_sleepers(host: &Host, count: u32) -> anyhow::Result<Vec<String>> {
    let flake = fixture::prepare(host, Fixture::Sleepers(count))?;
    let deployed = host.run(&["blixard", "deploy", &flake])?;
    let list = host.json("vm list")?;
    let defined = list.get("vms").and_then(Value::as_array).map_or(0, Vec::len);
    ensure!(defined == usize::try_from(count)?, "{}", deployed.unexpected("defined too few VMs"));
    Ok(names(count))
}

fn names(count: u32) -> Vec<String> {
    (1..=count).map(|number| format!("sleeper-{number}")).collect()
}

/// Starts one writer per VM on a host. Different hosts must use different VMs.
pub(super) fn start(
    host: &Host,
    binaries: &Binaries,
    wishes: WriteKind,
    vms: &[String],
) -> anyhow::Result<()> {
    host.copy_in(&binaries.writers, PROGRAM, 0o755)?;
    let start = ["systemd-run", "--quiet", "--collect", "--unit=writers", PROGRAM, "writers", "--dir", DIR];
    let how: &[&str] = if wishes == WriteKind::Toggle { &["--toggle"] } else { &[] };
    let vms: Vec<&str> = vms.iter().map(String::as_str).collect();
    host.run_ok(&[start.as_slice(), how, &vms].concat()).map(drop)
}

/// How many writes were acknowledged so far.
pub(super) fn acknowledged(host: &Host) -> anyhow::Result<usize> {
    let count = host.shell(&format!("cat {DIR}/acknowledged 2>/dev/null || echo 0"))?;
    Ok(count.trim().parse()?)
}

/// Waits until `more` additional writes are acknowledged.
pub(super) fn await_writes(host: &Host, more: usize) -> anyhow::Result<()> {
    let before = acknowledged(host)?;
    wait::until(&format!("{more} writes on {}", host.name()), super::LIMIT, || {
        let now = acknowledged(host)?;
        Ok(if now >= before + more { Seen::Done(()) } else { Seen::Instead(format!("{before}, then {now}")) })
    })
}

/// Pauses the writers and waits for their pending writes.
pub(super) fn pause(host: &Host) -> anyhow::Result<()> {
    host.shell(&format!("rm -f {DIR}/idle; touch {DIR}/pause"))?;
    host.await_success(&format!("test -e {DIR}/idle")).map(drop)
}

pub(super) fn resume(host: &Host) -> anyhow::Result<()> {
    host.shell(&format!("rm {DIR}/pause")).map(drop)
}

/// The expected state of a VM.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ExpectedState {
    wishes: u64,
    desired: String,
}

/// Stops the writers after their pending writes, and returns the expected state of each VM.
pub(super) fn stop(host: &Host) -> anyhow::Result<BTreeMap<String, ExpectedState>> {
    host.run_ok(&["touch", &format!("{DIR}/end")])?;
    let result = host.await_success(&format!("cat {DIR}/result"))?;
    let due = |line: &str| {
        let mut words = line.split(' ');
        let mut word = || words.next().map(str::to_owned).with_context(|| format!("truncated line: {line}"));
        let (vm, wishes, wish) = (word()?, word()?.parse()?, word()?);
        let desired = wish.trim_start_matches("DESIRED_").to_lowercase();
        Ok((format!("default/{vm}"), ExpectedState { wishes, desired }))
    };
    result.lines().map(due).collect()
}

/// Checks that each acknowledged write was applied exactly once: the request count and the last desired state match.
pub(super) fn check(due: &BTreeMap<String, ExpectedState>, queried: &Host) -> anyhow::Result<()> {
    let list = queried.json("vm list")?;
    let vms = list.get("vms").and_then(Value::as_array).context("no key `vms`")?;
    let mut checked = 0;
    for vm in vms {
        let Some(due) = due.get(super::text(vm, "vm")) else { continue };
        let seen = ExpectedState {
            wishes: vm
                .get("desiredStateRequests")
                .and_then(Value::as_u64)
                .context("no key `desiredStateRequests`")?,
            desired: super::text(vm, "desired").to_owned(),
        };
        let lost = if seen.wishes < due.wishes { "lost" } else { "applied twice" };
        ensure!(
            seen.wishes == due.wishes,
            "a write was {lost}: {vm} on {}, expected {due:?}",
            queried.name()
        );
        ensure!(seen == *due, "wrong desired state: {vm} on {}, expected {due:?}", queried.name());
        checked += 1;
    }
    ensure!(checked == due.len(), "only {checked} of {} VMs exist", due.len());
    Ok(())
}

/// Stops the daemons and checks that their logs agree at every shared index. Returns the number of comparisons.
pub(super) fn compare_logs(hosts: &[Host]) -> anyhow::Result<usize> {
    let mut known: BTreeMap<String, (String, String)> = BTreeMap::new();
    let mut compared = 0;
    for host in hosts {
        host.run_ok(&["systemctl", "stop", "blixardd"])?;
    }
    for host in hosts {
        let log =
            host.shell(&format!("cp /var/lib/blixard/log /run/log.copy; {PROGRAM} log /run/log.copy"))?;
        for line in log.lines() {
            let (index, digest) = line.split_once(' ').with_context(|| format!("truncated line: {line}"))?;
            let here = (host.name().to_owned(), digest.to_owned());
            if let Some((there, other)) = known.get(index) {
                ensure!(other == digest, "entry {index} of {there} and {} differ", host.name());
                compared += 1;
            } else {
                known.insert(index.to_owned(), here);
            }
        }
    }
    for host in hosts {
        host.run_ok(&["systemctl", "start", "blixardd"])?;
    }
    Ok(compared)
}
