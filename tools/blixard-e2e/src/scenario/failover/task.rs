//! Tasks that succeed or fail, on a single node and on a cluster of three.

use anyhow::{Context as _, ensure};

use super::{LIMIT, Trio, build_everywhere, cluster_of_three};
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::scenario::Context;
use crate::scenario::guest::{Guest, field};
use crate::wait::{self, Seen};

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    on_one_machine(context)?;
    context.end_clusters()?;
    on_three(context)
}

fn deploy(host: &Host, flake: &str, name: &str) -> anyhow::Result<String> {
    host.run_ok(&["blixard", "deploy", &format!("{flake}#{name}")])
}

fn succeeded(guest: Guest<'_>, epoch: u64) -> anyhow::Result<()> {
    let shown = guest.await_status("succeeded")?;
    ensure!(field(&shown, "epoch").as_u64() == Some(epoch), "{shown}");
    Ok(())
}

/// Counts the runs on a guest's console.
fn runs(guest: Guest<'_>) -> anyhow::Result<usize> {
    guest.console_count(&format!("blixard-task {} run ", guest.name))
}

fn on_one_machine(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.host()?;
    host.install_blixard(&context.binaries()?)?;
    let flake = &fixture::prepare(host, Fixture::Tasks)?;
    let [once, broken] = ["once", "broken"].map(|name| Guest { host, name });
    deploy(host, flake, once.name)?;

    // The task finishes while the daemon is stopped, and the daemon must still see the result.
    host.run_ok(&["systemctl", "stop", "blixardd"])?;
    wait::until("the guest to power off", LIMIT, || {
        let state = once.property("SubState")?;
        Ok(if state == "exited" { Seen::Done(()) } else { Seen::Instead(state) })
    })?;
    host.run_ok(&["systemctl", "start", "blixardd"])?;
    succeeded(once, 1)?;
    once.await_no_unit()?;
    finished_task_stays_finished(host, flake, once)?;
    task_reruns_on_request(host, flake, once)?;
    task_fails_after_retries(host, flake, broken)
}

/// Only an explicit request runs a finished task again.
fn finished_task_stays_finished(host: &Host, flake: &str, once: Guest<'_>) -> anyhow::Result<()> {
    let plan = host.run_ok(&["blixard", "deploy", "--dry-run", &format!("{flake}#once")])?;
    ensure!(plan.contains("done"), "{plan}");
    deploy(host, flake, once.name)?;
    host.run_ok(&["systemctl", "restart", "blixardd"])?;
    succeeded(once, 1)?;
    let (list, reported) =
        (host.run_ok(&["blixard", "vm", "list"])?, host.run_ok(&["blixard", "vm", "explain", "once"])?);
    ensure!(list.contains("succeeded") && reported.contains("default/once is succeeded"), "{list}{reported}");
    ensure!(reported.contains("The task has finished"), "{reported}");
    ensure!(runs(once)? == 1, "the task ran again: {}", once.console()?);
    Ok(())
}

fn task_reruns_on_request(host: &Host, flake: &str, once: Guest<'_>) -> anyhow::Result<()> {
    host.run_ok(&["blixard", "vm", "start", once.name])?;
    succeeded(once, 2)?;
    host.write(&format!("{flake}/greeting.nix"), "\"two\"\n", 0o644)?;
    deploy(host, flake, once.name)?;
    succeeded(once, 3)?;
    ensure!(runs(once)? == 3 && once.console_count("run 2.3")? == 1, "{}", once.console()?);
    host.run_ok(&["blixard", "vm", "start", once.name])?;
    host.run_ok(&["blixard", "vm", "stop", once.name])?;
    once.await_status("stopped")?;
    once.await_no_unit()
}

/// The guest panics, and the runner exits with an error.
fn task_fails_after_retries(host: &Host, flake: &str, broken: Guest<'_>) -> anyhow::Result<()> {
    // The result is ignored: the task may or may not have failed before `deploy` returns.
    host.run(&["blixard", "deploy", &format!("{flake}#broken")])?;
    wait::until("the task's retries to be exhausted", LIMIT, || {
        let shown = broken.shown()?;
        let reason = field(&shown, "reason").as_str().unwrap_or_default();
        let over = field(&shown, "status") == "failed" && reason.contains("failed 2 times in a row");
        Ok(if over { Seen::Done(()) } else { Seen::Instead(shown.to_string()) })
    })?;
    ensure!(runs(broken)? == 2, "{}", broken.console()?);
    let events = host.run_ok(&["blixard", "events", "-o", "json", "--after", "0"])?;
    let of = |kind: &str| {
        let kind = format!("\"event\":\"{kind}\"");
        let broken = events.lines().filter(|line| line.contains("default/broken"));
        broken.filter(|line| line.replace(": ", ":").contains(&kind)).count()
    };
    ensure!(of("failed") == 2 && of("succeeded") == 0, "{events}");
    broken.await_no_unit()
}

fn on_three(context: &mut Context) -> anyhow::Result<()> {
    let hosts = cluster_of_three(context, |_, config| config)?;
    let trio = Trio::watching(hosts, &[])?;
    let first = trio.hosts.first().context("no hosts")?;
    let name = "long";
    for host in &trio.hosts {
        build_everywhere(host, Fixture::Tasks, &[name])?;
    }
    deploy(first, &fixture::prepare(first, Fixture::Tasks)?, name)?;
    let run = trio.await_run(name)?;

    // A drain lets a task finish.
    let host = trio.host(&run.host)?.clone();
    let queried = trio.other_than(&host)?.clone();
    let drained = queried.run(&["blixard", "node", "drain", "--no-wait", host.name()])?;
    ensure!(drained.status.success(), "{drained:?}");
    let reported = queried.run(&["blixard", "node", "drain", "--no-wait", host.name()])?;
    let reported = reported.stdout + &reported.stderr;
    ensure!(reported.contains("tasks are not moved"), "{reported}");
    queried.run_ok(&["blixard", "node", "uncordon", host.name()])?;
    ensure!(trio.run_of(name)? == run, "the drain stopped the task");

    host.kill()?;
    let next = trio.await_elsewhere(name, host.name())?;
    let there = trio.host(&next.host)?;
    let guest = Guest { host: there, name };
    wait::until("the second run to appear on the console", LIMIT, || {
        let console = guest.console()?;
        Ok(if console.contains("blixard-task long run 1.2") {
            Seen::Done(())
        } else {
            Seen::Instead(console)
        })
    })?;
    guest.await_boot_after(0)?;
    there.shell("echo poweroff >/run/blixard-vms/default/long/orders.in")?;
    succeeded(guest, 2)?;
    guest.await_no_unit()?;
    trio.check_never_twice()
}
