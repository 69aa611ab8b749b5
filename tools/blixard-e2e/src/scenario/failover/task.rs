//! Real guests that are tasks. One powers off while the daemon is stopped, and one panics.

use anyhow::ensure;

use super::LIMIT;
use crate::expect_text;
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::scenario::Context;
use crate::scenario::guest::{Guest, field};
use crate::wait::{self, Seen};

fn deploy(host: &Host, flake: &str, name: &str) -> anyhow::Result<String> {
    host.run_ok(&["blixard", "deploy", &format!("{flake}#{name}")])
}

fn succeeded(guest: Guest<'_>) -> anyhow::Result<()> {
    let shown = guest.await_status("succeeded")?;
    ensure!(field(&shown, "epoch").as_u64() == Some(1), "{shown}");
    Ok(())
}

/// Counts the runs on a guest's console.
fn runs(guest: Guest<'_>) -> anyhow::Result<usize> {
    guest.console_count(&format!("blixard-task {} run ", guest.name))
}

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.node()?;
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
    succeeded(once)?;
    once.await_no_unit()?;
    finished_task_stays_finished(host, flake, once)?;
    task_fails_after_retries(host, flake, broken)
}

/// Only an explicit request runs a finished task again.
fn finished_task_stays_finished(host: &Host, flake: &str, once: Guest<'_>) -> anyhow::Result<()> {
    expect_text(&host.run_ok(&["blixard", "deploy", "--dry-run", &format!("{flake}#once")])?, "done")?;
    deploy(host, flake, once.name)?;
    host.run_ok(&["systemctl", "restart", "blixardd"])?;
    succeeded(once)?;
    let (list, reported) =
        (host.run_ok(&["blixard", "vm", "list"])?, host.run_ok(&["blixard", "vm", "explain", "once"])?);
    ensure!(list.contains("succeeded") && reported.contains("default/once is succeeded"), "{list}{reported}");
    ensure!(reported.contains("The task has finished"), "{reported}");
    ensure!(runs(once)? == 1, "the task ran again: {}", once.console()?);
    Ok(())
}

/// The guest panics, and the runner exits with an error.
fn task_fails_after_retries(host: &Host, flake: &str, broken: Guest<'_>) -> anyhow::Result<()> {
    // The result is ignored: the task may or may not have failed before `deploy` returns.
    host.run(&["blixard", "deploy", &format!("{flake}#broken")])?;
    broken.await_retries_exhausted()?;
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
