//! A guest that keeps crashing is restarted in place, then placed elsewhere with backoff, and finally marked failed.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::{LIMIT, await_healthy, cluster_of_three, figure};
use crate::fixture;
use crate::host::Host;
use crate::scenario::Context;
use crate::scenario::guest::{Guest, field};
use crate::wait::{self, Seen};

const VM: &str = "default/crasher";
/// Starts per placement: `restart.burst` in the flake.
const BURST: usize = 2;
/// The backoff before each new placement.
const PAUSES_S: [u64; 4] = [10, 20, 40, 80];

/// `crasher` prints its epoch and a terminal escape sequence, then dies. `steady` keeps running.
const FLAKE: &str = r#"{
  outputs = { self }: {
    microvms.crasher = import ./guest.nix {
      name = "crasher";
      # Longer than any boot takes: it is never healthy.
      spec.health = { activeForMs = 300000; deadlineMs = 600000; };
      spec.restart = { delayMs = 1000; burst = 2; withinMs = 600000; };
      atBoot = ''
        printf '\nboots at epoch %s\n\033[31mpanic: no disk at epoch %s\033[0m\n' "$epoch" "$epoch"
        sleep 1
        reboot -f
      '';
    };
    microvms.steady = import ./guest.nix { name = "steady"; };
  };
}
"#;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let hosts = cluster_of_three(context, |_, config| config)?;
    let queried = hosts.first().context("no hosts")?;
    fixture::write_guests(queried, "/root/crash", FLAKE)?;
    queried.run_ok(&["blixard", "deploy", "/root/crash#steady"])?;
    let before = placed(queried, "default/steady")?;

    let printed = queried.run(&["blixard", "deploy", "/root/crash#crasher"])?.refused()?;
    ensure!(
        printed.contains("exited with status") && printed.contains("panic: no disk at epoch 1"),
        "{printed}"
    );
    let crasher = Guest { host: queried, name: "crasher" };
    shows_retry_and_console_tail(crasher)?;
    let last_epoch = await_final_failure(crasher)?;
    backoff_doubles(queried)?;
    each_epoch_has_one_burst(&hosts, last_epoch)?;
    vm_start_retries(crasher, last_epoch)?;
    await_no_units(&hosts)?;
    await_healthy(queried, "steady")?;
    ensure!(placed(queried, "default/steady")? == before, "another VM was placed again");
    Ok(())
}

fn reason(shown: &Value) -> &str {
    field(shown, "reason").as_str().unwrap_or_default()
}

/// Between attempts, the status shows the retry, the cause and the console tail.
fn shows_retry_and_console_tail(guest: Guest<'_>) -> anyhow::Result<()> {
    let shown = guest.shown()?;
    ensure!(field(&shown, "status") == "failed", "{shown}");
    let reported = reason(&shown);
    ensure!(reported.contains("(attempt 1 of 5, next in "), "{shown}");
    ensure!(
        reported.contains("boots at epoch 1\n") && reported.contains("panic: no disk at epoch 1"),
        "{shown}"
    );
    let table = guest.host.run_ok(&["blixard", "vm", "show", guest.name])?;
    ensure!(table.contains("               panic: no disk at epoch 1\n"), "{table}");
    ensure!(!table.contains('\u{1b}'), "an escape sequence reached the terminal: {table}");
    let list = guest.host.run_ok(&["blixard", "vm", "list"])?;
    ensure!(list.lines().count() == 3 && !list.contains('\u{1b}'), "a reason breaks the table: {list}");
    Ok(())
}

/// Waits until the retries are exhausted, and returns the last epoch.
fn await_final_failure(guest: Guest<'_>) -> anyhow::Result<u64> {
    wait::until("the VM's retries to be exhausted", LIMIT, || {
        let shown = guest.shown()?;
        let over =
            "(the VM failed 5 times in a row; to retry, run `blixard vm start` or deploy a new generation)";
        let epoch = field(&shown, "epoch").as_u64().unwrap_or_default();
        let words = format!("panic: no disk at epoch {epoch}");
        let done = reason(&shown).contains(over) && reason(&shown).contains(&words);
        Ok(if done { Seen::Done(epoch) } else { Seen::Instead(shown.to_string()) })
    })
}

fn events(queried: &Host, vm: &str) -> anyhow::Result<Vec<Value>> {
    let lines = queried.run_ok(&["blixard", "events", "-o", "json", "--after", "0"])?;
    let events =
        lines.lines().map(|line| serde_json::from_str::<Value>(line).context("an event is invalid JSON"));
    let events = events.collect::<anyhow::Result<Vec<_>>>()?;
    Ok(events.into_iter().filter(|event| field(event, "vm") == vm).collect())
}

/// Returns the epoch, node and time of each placement of a VM.
fn placed(queried: &Host, vm: &str) -> anyhow::Result<Vec<(u64, u64, u64)>> {
    let number = |event: &Value, name: &str| field(event, name).as_u64().unwrap_or_default();
    let events = events(queried, vm)?;
    let placed = events.iter().filter(|event| field(event, "event") == "placed");
    Ok(placed.map(|event| (number(event, "epoch"), number(event, "nodeId"), number(event, "atMs"))).collect())
}

fn backoff_doubles(queried: &Host) -> anyhow::Result<()> {
    let placed = placed(queried, VM)?;
    ensure!(placed.len() == PAUSES_S.len() + 1, "{placed:?}");
    let elsewhere =
        placed.windows(2).all(|pair| matches!(pair, [(_, one, _), (_, other, _)] if one != other));
    ensure!(elsewhere, "the VM was placed on the host where it had just failed: {placed:?}");
    let events = events(queried, VM)?;
    let failed = events.iter().filter(|event| field(event, "event") == "failed");
    let failed: Vec<u64> = failed.filter_map(|event| field(event, "atMs").as_u64()).collect();
    ensure!(failed.len() == placed.len(), "{events:?}");
    for ((ended, (epoch, node, at)), pause) in failed.iter().zip(placed.iter().skip(1)).zip(PAUSES_S) {
        let (ended, at) = (Duration::from_millis(*ended), Duration::from_millis(*at));
        figure(&format!("epoch {epoch}, on node {node}, was placed after"), ended, at);
        ensure!(
            at >= ended + Duration::from_secs(pause),
            "the VM was placed only {:?} after its failure",
            at.saturating_sub(ended)
        );
    }
    Ok(())
}

fn each_epoch_has_one_burst(hosts: &[Host], last: u64) -> anyhow::Result<()> {
    let unit = Guest { host: hosts.first().context("no hosts")?, name: "crasher" }.unit();
    for epoch in 1..=last {
        let printed = |host: &Host| {
            let console = host.run_ok(&["journalctl", "--no-pager", "--output=cat", "--unit", &unit])?;
            Ok(console.matches(&format!("boots at epoch {epoch}\n")).count())
        };
        let starts = hosts.iter().map(printed).collect::<anyhow::Result<Vec<_>>>()?;
        ensure!(starts.iter().sum::<usize>() == BURST, "epoch {epoch} was started {starts:?} times");
        ensure!(starts.contains(&BURST), "epoch {epoch} ran on two hosts: {starts:?}");
    }
    Ok(())
}

fn vm_start_retries(guest: Guest<'_>, last: u64) -> anyhow::Result<()> {
    let printed = guest.host.run(&["blixard", "vm", "start", guest.name])?.refused()?;
    ensure!(printed.contains(&format!("panic: no disk at epoch {}", last + 1)), "{printed}");
    let shown = guest.shown()?;
    ensure!(field(&shown, "failures") == 1 && field(&shown, "epoch") == last + 1, "{shown}");
    guest.host.run_ok(&["blixard", "vm", "delete", guest.name]).map(drop)
}

fn await_no_units(hosts: &[Host]) -> anyhow::Result<()> {
    hosts.iter().try_for_each(|host| Guest { host, name: "crasher" }.await_no_unit())
}
