//! The VM lifecycle: graceful and forced stops, restarts, new generations, crashes and deletion.

use std::time::Duration;

use anyhow::{Context as _, ensure};

use super::guest::{Guest, GuestRun, await_new_run, field};
use super::{Context, accounts};
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::wait::{self, Seen};

const LIMIT: Duration = Duration::from_mins(3);

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.node()?;
    let flake = &fixture::prepare(host, Fixture::Lifecycle)?;
    let [steady, stubborn, crasher] = ["steady", "stubborn", "crasher"].map(|name| Guest { host, name });
    for guest in [steady, stubborn] {
        host.run_ok(&["blixard", "deploy", &format!("{flake}#{}", guest.name)])?;
        guest.await_boot_after(0)?;
    }
    let first = steady.healthy()?;

    let second = stop_is_graceful(steady, &first)?;
    unresponsive_guest_is_killed(stubborn)?;
    let third = restart_starts_new_epoch(steady, &second)?;
    let fourth = guest_reboot_keeps_epoch(steady, &third)?;
    new_generation_replaces_old_gracefully(flake, steady, &fourth)?;
    console_is_streamed(steady)?;
    crash_loop_fails_and_can_be_retried(flake, crasher)?;

    host.write("/var/lib/blixard/vms/default/steady/disk.img", "precious", 0o600)?;
    host.write("/var/lib/blixard/vms/default/stubborn/deep/disk.img", "worthless", 0o600)?;
    let kept = host.run(&["blixard", "vm", "delete", steady.name])?;
    ensure!(kept.stderr.contains("kept on"), "{}", kept.unexpected("did not mention the kept files"));
    kept.ok()?;
    host.run_ok(&["blixard", "vm", "delete", "--volumes", "--confirm", stubborn.name])?;
    host.run_ok(&["blixard", "vm", "stop", crasher.name])?;
    host.run_ok(&["blixard", "vm", "delete", "--volumes", "--confirm", crasher.name])?;
    for guest in [steady, stubborn, crasher] {
        guest.await_no_unit()?;
    }
    accounts::await_account_count(host, 0)?;
    nothing_is_left(host)
}

fn stop_is_graceful(guest: Guest<'_>, before: &GuestRun) -> anyhow::Result<GuestRun> {
    let start = guest.property("ExecStart")?;
    let argv = start.split_once("argv[]=").and_then(|(_, rest)| rest.split_once(" ;"));
    let argv: Vec<_> = argv.context("the unit has no ExecStart")?.0.split(' ').collect();
    guest.host.run_ok(&["blixard", "vm", "stop", guest.name])?;
    guest.await_status("stopped")?;
    guest.await_no_unit()?;
    guest.check_shutdowns(1)?;
    // Simulates a delayed start job, for example one queued by a daemon that has since died.
    let late = guest.host.run(&argv)?;
    ensure!(late.stderr.contains("has ended"), "{}", late.unexpected("did not reject the ended epoch"));
    guest.host.run_ok(&["blixard", "vm", "start", guest.name])?;
    let after = await_new_run(guest, before, 1)?;
    ensure!(guest.boots()?.len() == 2, "systemd restarted the guest during its stop");
    Ok(after)
}

fn unresponsive_guest_is_killed(guest: Guest<'_>) -> anyhow::Result<()> {
    guest.healthy()?;
    let (stopped, took) = wait::timed(|| guest.host.run_ok(&["blixard", "vm", "stop", guest.name]));
    stopped?;
    ensure!(took >= Duration::from_secs(8), "the guest was killed after {took:?}, before its 8 s timeout");
    guest.await_status("stopped")?;
    guest.await_no_unit()?;
    guest.check_printed("blixard-guest stubborn goes on", 1)?;
    guest.check_shutdowns(0)?;
    let journal = guest.host.journal("blixardd")?;
    ensure!(journal.contains("will be killed"), "the daemon did not log the kill: {journal}");
    Ok(())
}

fn restart_starts_new_epoch(guest: Guest<'_>, before: &GuestRun) -> anyhow::Result<GuestRun> {
    guest.host.run_ok(&["blixard", "vm", "restart", guest.name])?;
    let after = await_new_run(guest, before, 2)?;
    ensure!(after.epoch == before.epoch + 1, "{after:?} after {before:?}");
    guest.check_shutdowns(2)?;
    Ok(after)
}

fn guest_reboot_keeps_epoch(guest: Guest<'_>, before: &GuestRun) -> anyhow::Result<GuestRun> {
    let pipe = "/run/blixard-vms/default/steady/orders.in";
    guest.host.shell(&format!("echo reboot >{pipe}"))?;
    let after = await_new_run(guest, before, 3)?;
    ensure!(after.epoch == before.epoch, "{after:?} after {before:?}");
    ensure!(guest.property("NRestarts")? == "1", "systemd did not restart the guest");
    Ok(after)
}

fn new_generation_replaces_old_gracefully(
    flake: &str,
    guest: Guest<'_>,
    before: &GuestRun,
) -> anyhow::Result<()> {
    guest.host.write(&format!("{flake}/greeting.nix"), "\"two\"\n", 0o644)?;
    guest.host.run_ok(&["blixard", "deploy", &format!("{flake}#{}", guest.name)])?;
    let after = await_new_run(guest, before, 4)?;
    ensure!(after.generation == 2 && after.epoch == before.epoch, "{after:?} after {before:?}");
    guest.check_shutdowns(3)?;

    let roots = guest.host.run_ok(&["ls", "/nix/var/nix/gcroots/blixard/vms/default/steady"])?;
    ensure!(roots.split_whitespace().eq(["1", "2"]), "a kept generation has no root: {roots}");
    Ok(())
}

fn console_is_streamed(guest: Guest<'_>) -> anyhow::Result<()> {
    // The console never ends by itself, so the timeout stops it.
    let console =
        guest.host.run_within(Duration::from_secs(10), &["blixard", "vm", "console", guest.name], &[])?;
    ensure!(console.status.code() == Some(124), "the console has ended: {console:?}");
    ensure!(console.stdout.contains("blixard-guest steady generation 2 boot "), "{console:?}");
    ensure!(console.stderr.contains("read-only"), "{console:?}");
    Ok(())
}

fn crash_loop_fails_and_can_be_retried(flake: &str, guest: Guest<'_>) -> anyhow::Result<()> {
    let printed = guest.host.run(&["blixard", "deploy", &format!("{flake}#crasher")])?.refused()?;
    ensure!(printed.contains("exited with status 3"), "the error lacks the reason: {printed}");
    ensure!(
        guest.console_count("blixard-crasher")? >= 2,
        "the guest was not restarted: {}",
        guest.console()?
    );
    let failed = guest.await_status("failed")?;
    ensure!(
        field(&failed, "reason").as_str().is_some_and(|reason| reason.contains("exited with status 3")),
        "{failed}"
    );
    let tries = guest.console_count("blixard-crasher")?;
    guest.host.run(&["blixard", "vm", "start", "crasher"])?.refused_with("failed")?;
    ensure!(guest.console_count("blixard-crasher")? > tries, "`vm start` did not retry");
    let again = guest.shown()?;
    ensure!(field(&again, "epoch").as_u64() > field(&failed, "epoch").as_u64(), "{again} after {failed}");
    Ok(())
}

fn nothing_is_left(host: &Host) -> anyhow::Result<()> {
    wait::until("the VMs' resources to be removed", LIMIT, || {
        let left = host.look(
            "find /sys/fs/cgroup -name 'blixard-vm-*'; \
             find /run/blixard-vms /var/lib/blixard/vms -mindepth 2; \
             find /nix/var/nix/gcroots/blixard -type l; \
             systemctl list-units --all --plain --no-legend 'blixard-vm-*'",
        )?;
        // A guest's files are only deleted on request.
        let kept = "/var/lib/blixard/vms/default/steady\n/var/lib/blixard/vms/default/steady/disk.img\n";
        Ok(if left == kept { Seen::Done(()) } else { Seen::Instead(left) })
    })
}
