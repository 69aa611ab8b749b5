//! An operator drains a host, and declares another one lost.

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::{Trio, await_back, figure};
use crate::fixture::Fixture;
use crate::host::Host;
use crate::scenario::Context;
use crate::scenario::guest::{Guest, field};
use crate::wait::{self, Seen};
use crate::{expect_text, expect_texts};

const VMS: [&str; 2] = ["hello", "world"];

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let trio = Trio::with(context, "default", Fixture::Guests, &VMS)?;
    let [first, second, third] = trio.hosts.as_slice() else { anyhow::bail!("expected three hosts") };
    gather(first, [second, third])?;
    // This restart is in the log that the drain continues.
    first.run_ok(&["blixard", "vm", "restart", VMS[0]])?;
    Guest { host: first, name: VMS[0] }.await_boot_after(1)?;
    for other in [second, third] {
        first.run_ok(&["blixard", "node", "uncordon", other.name()])?;
    }
    drain_moves_guests_sequentially(&trio, first, second)?;
    logs_span_restart_and_move(Guest { host: second, name: VMS[0] }, first)?;
    first.run_ok(&["blixard", "node", "uncordon", first.name()])?;
    vms_of_lost_host_move(&trio)?;
    trio.check_never_twice()
}

/// Moves both guests to one host by cordoning the others and restarting the guests that run there.
fn gather(home: &Host, others: [&Host; 2]) -> anyhow::Result<()> {
    let guests = VMS.map(|name| Guest { host: home, name });
    for other in others {
        expect_text(&home.run_ok(&["blixard", "node", "cordon", other.name()])?, "cordoned")?;
    }
    for guest in guests {
        let shown = guest.await_status("healthy")?;
        if field(&shown, "node") != home.name() {
            let host = others.into_iter().find(|other| field(&shown, "node") == other.name());
            let there = Guest { host: host.context("the VM has no host")?, ..guest };
            // Wait for the boot, or the guest would miss the shutdown request.
            there.await_boot_after(0)?;
            home.run_ok(&["blixard", "vm", "restart", guest.name])?;
            await_on(guest, home)?;
        }
        guest.await_boot_after(0)?;
    }
    Ok(())
}

fn drain_moves_guests_sequentially(trio: &Trio, host: &Host, queried: &Host) -> anyhow::Result<()> {
    let guests = VMS.map(|name| Guest { host, name });
    let before = guests.into_iter().map(Guest::healthy).collect::<anyhow::Result<Vec<_>>>()?;
    let downs = guests.into_iter().map(Guest::shutdowns).collect::<anyhow::Result<Vec<_>>>()?;
    let since = field(&queried.json("vm list")?, "revision").as_u64().context("no revision")?;
    let begun = trio.watch.now();
    let printed = queried.run_ok(&["blixard", "node", "drain", "--deadline", "10m", host.name()])?;
    figure("both guests have moved", begun, trio.watch.now());
    ensure!(printed.contains("drained, 0 VMs"), "{printed}");
    let node = queried.json(&format!("node show {}", host.name()))?;
    ensure!(field(&node, "state") == "draining", "{node}");
    for ((guest, before), downs) in guests.into_iter().zip(&before).zip(downs) {
        let shown = guest.await_status("healthy")?;
        ensure!(field(&shown, "node") != host.name(), "{shown}");
        ensure!(field(&shown, "epoch").as_u64() == Some(before.epoch + 1), "{shown} after {before:?}");
        let journal = host.journal(&guest.unit())?;
        let down = format!("blixard-guest {} down", guest.name);
        ensure!(
            journal.matches(&down).count() == downs + 1,
            "the guest was not shut down gracefully: {journal}"
        );
        guest.await_no_unit()?;
    }
    // The second move must start only after the first VM is healthy.
    let events = events(queried, since)?;
    let at = |kind: &str, detail: &str, nth: usize| {
        let mut of = events.iter().enumerate().filter(|(_, event)| {
            field(event, "event") == kind
                && field(event, "detail").as_str().unwrap_or_default().contains(detail)
        });
        of.nth(nth).map(|(place, _)| place).with_context(|| format!("no {kind} {detail} {nth}: {events:?}"))
    };
    ensure!(at("phase-reached", "healthy", 0)? < at("move-requested", "", 1)?, "{events:?}");
    ensure!(at("move-requested", "", 0)? < at("stopped", "", 0)?, "{events:?}");
    Ok(())
}

/// The guest was restarted on `drained`, and has then moved.
fn logs_span_restart_and_move(guest: Guest<'_>, drained: &Host) -> anyhow::Result<()> {
    let shown = guest.await_status("healthy")?;
    let node = field(&shown, "node").as_str().context("the VM has no host")?;
    let boot = format!("blixard-guest {} generation ", guest.name);
    let moved = format!("-- moved from {} to {node} at ", drained.name());
    // The new host may also have boots from before `gather`, so only a boot after the marker counts.
    let console = wait::until("a boot after the move marker", super::LIMIT, || {
        let console = guest.console()?;
        let booted = console.rsplit_once(&moved).is_some_and(|(_, after)| after.contains(&boot));
        Ok(if booted { Seen::Done(console) } else { Seen::Instead(console) })
    })?;
    let (before, _) = console.rsplit_once(&moved).context("no move marker")?;
    let (first_run, last_run) =
        before.rsplit_once("-- restarted at ").with_context(|| format!("no restart marker: {console}"))?;
    ensure!(first_run.contains(&boot) && last_run.contains(&boot), "an earlier boot is missing: {console}");

    let objects = guest.console_json()?;
    ensure!(objects.iter().map(|line| field(line, "atMs").as_u64()).is_sorted(), "not in order: {objects:?}");
    let contains =
        |line: &Value, words: &str| field(line, "text").as_str().is_some_and(|text| text.contains(words));
    ensure!(!objects.iter().any(|line| contains(line, &moved)), "the JSON has a marker: {objects:?}");
    let boots: Vec<&Value> = objects.iter().filter(|line| contains(line, &boot)).collect();
    let [.., first, restarted, last] = boots.as_slice() else { anyhow::bail!("too few boots: {boots:?}") };
    ensure!(field(restarted, "node") == drained.name() && field(last, "node") == node, "{boots:?}");
    ensure!(field(first, "runId") != field(restarted, "runId"), "{boots:?}");

    let tail = guest.host.run_ok(&["blixard", "vm", "logs", "-n", "1", guest.name])?;
    ensure!(tail.lines().count() == 1, "`-n 1` must count the lines of all hosts: {tail}");
    Ok(())
}

/// The host is actually still running. Even after this operator error, nothing may run twice.
fn vms_of_lost_host_move(trio: &Trio) -> anyhow::Result<()> {
    let vm = VMS[1];
    let before = trio.await_run(vm)?;
    let host = trio.host(&before.host)?;
    let queried = trio.other_than(host)?;
    let refused = queried.run(&["blixard", "node", "lost", host.name(), "--confirm"])?.refused()?;
    ensure!(refused.contains("the host is still reachable"), "{refused}");
    ensure!(refused.contains("`blixard node drain`") && refused.contains("--force"), "{refused}");
    ensure!(trio.run_of(vm)? == before, "a rejected command affected the VM");
    let declared = trio.watch.now();
    let printed = queried.run_ok(&["blixard", "node", "lost", host.name(), "--confirm", "--force"])?;
    expect_texts(&printed, &["declared lost", "warning: the host is still reachable"])?;
    let after = trio.await_elsewhere(vm, host.name())?;
    let old = trio.end_of(&before)?;
    ensure!(old < after.from, "the old run ended at {old:?}, but the new one began at {:?}", after.from);
    figure("from `node lost` until the guest is fenced", declared, old);
    figure("from `node lost` until the new run", declared, after.from);
    await_back(queried)?;
    await_on(Guest { host: queried, name: vm }, trio.host(&after.host)?)
}

fn await_on(guest: Guest<'_>, host: &Host) -> anyhow::Result<()> {
    let is_there = |shown: &Value| field(shown, "status") == "healthy" && field(shown, "node") == host.name();
    guest.await_shown(&format!("be healthy on {}", host.name()), is_there).map(drop)
}

fn events(queried: &Host, since: u64) -> anyhow::Result<Vec<Value>> {
    let lines = queried.run_ok(&["blixard", "events", "-o", "json", "--after", &since.to_string()])?;
    lines.lines().map(|line| serde_json::from_str(line).context("an event is invalid JSON")).collect()
}
