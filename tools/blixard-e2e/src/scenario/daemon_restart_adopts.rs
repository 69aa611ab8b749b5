//! Guests keep running while the daemon is stopped and started in various ways.

use std::time::Duration;

use anyhow::{Context as _, ensure};

use super::Context;
use super::guest::{Guest, GuestRun, await_new_run};
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::wait::{self, Seen};

const LIMIT: Duration = Duration::from_mins(3);

/// Ways to disrupt the daemon. It runs again after each.
const DISTURBANCES: [(&str, &str); 4] = [
    ("a restart", "systemctl restart blixardd"),
    ("a kill and a start", "systemctl kill --signal=KILL blixardd; systemctl restart blixardd"),
    (
        "an upgrade",
        "cp /usr/local/bin/blixardd /usr/local/bin/newer; echo >>/usr/local/bin/newer; mv /usr/local/bin/newer /usr/local/bin/blixardd; systemctl restart blixardd",
    ),
    ("a restart by systemd after a crash", "systemctl kill --signal=KILL blixardd"),
];

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.node()?;
    fixture::deploy(host, Fixture::Guests)?;
    let [hello, world] = ["hello", "world"].map(|name| Guest { host, name });
    for guest in [hello, world] {
        guest.await_boot_after(0)?;
    }
    let before = [hello.healthy()?, world.healthy()?];

    let phase_changes = || host.shell("blixard events --after 0 | grep -c phase-reached");
    let changes_before = phase_changes()?;
    for (what, script) in DISTURBANCES {
        let daemon = host.main_pid("blixardd")?;
        host.shell(script)?;
        await_another_daemon(host, &daemon)?;
        unchanged([hello, world], &before).with_context(|| format!("after {what}"))?;
    }
    ensure!(phase_changes()? == changes_before, "a restart of the daemon changed the health of a VM");
    empty_data_dir_is_rejected(host)?;
    unchanged([hello, world], &before).context("after a daemon without its data")?;
    stopped_daemon(host, [hello, world], &before).context("after a stopped daemon")?;
    killed_guest_restarts(host, hello, &before[0])?;
    stopped_unit_restarts(host, world, &before[1])
}

/// Simulates a data disk that is not mounted.
fn empty_data_dir_is_rejected(host: &Host) -> anyhow::Result<()> {
    let config =
        "[storage]\ndata_dir = \"/var/lib/elsewhere\"\n[api]\nsocket = \"/run/elsewhere/blixardd.sock\"\n";
    host.write("/etc/elsewhere.toml", config, 0o600)?;
    let refused = host.run(&["blixardd", "--config", "/etc/elsewhere.toml"])?;
    ensure!(
        refused.status.code() == Some(78),
        "{}",
        refused.unexpected("bootstrapped a second cluster over running guests")
    );
    let mentions = |part| refused.stderr.contains(part);
    ensure!(mentions("default/hello, default/world") && mentions("systemctl stop"), "{}", refused.stderr);
    Ok(())
}

fn await_another_daemon(host: &Host, before: &str) -> anyhow::Result<()> {
    wait::until("the new daemon to respond", LIMIT, || {
        let status = host.run(&["blixard", "status"])?;
        let new = host.main_pid("blixardd")? != before;
        Ok(if new && status.status.success() { Seen::Done(()) } else { Seen::Instead(status.stderr) })
    })
}

/// Checks that each guest is healthy, with the same boot, process and epoch.
fn unchanged(guests: [Guest<'_>; 2], before: &[GuestRun; 2]) -> anyhow::Result<()> {
    for (guest, before) in guests.into_iter().zip(before) {
        let after = guest.healthy()?;
        ensure!(after == *before, "{} was {before:?} and is {after:?}", guest.name);
        ensure!(guest.boots()?.len() == 1, "{} has booted again", guest.name);
    }
    Ok(())
}

fn stopped_daemon(host: &Host, guests: [Guest<'_>; 2], before: &[GuestRun; 2]) -> anyhow::Result<()> {
    let gone = host.main_pid("blixardd")?;
    host.run_ok(&["systemctl", "stop", "blixardd"])?;
    for (guest, before) in guests.iter().zip(before) {
        ensure!(guest.main_pid()? == Some(before.main_pid), "{} stopped with the daemon", guest.name);
    }
    // The guests' runtime directories must outlive the daemon's.
    host.run_ok(&["test", "-p", "/run/blixard-vms/default/hello/orders.in"])?;
    host.run_ok(&["systemctl", "start", "blixardd"])?;
    await_another_daemon(host, &gone)?;
    unchanged(guests, before)
}

/// systemd restarts the VM, which is not a new placement.
fn killed_guest_restarts(host: &Host, guest: Guest<'_>, before: &GuestRun) -> anyhow::Result<()> {
    host.run_ok(&["systemctl", "stop", "blixardd"])?;
    host.run_ok(&["kill", "-KILL", &before.main_pid.to_string()])?;
    wait::until("systemd to start the hypervisor again", LIMIT, || {
        let pid = guest.main_pid()?;
        Ok(match pid.filter(|&pid| pid != before.main_pid) {
            Some(_) => Seen::Done(()),
            None => Seen::Instead(format!("process {pid:?}")),
        })
    })?;
    host.run_ok(&["systemctl", "start", "blixardd"])?;
    let after = await_new_run(guest, before, 1).context("the guest died while the daemon was stopped")?;
    ensure!((after.epoch, after.generation) == (before.epoch, before.generation), "{after:?}");
    Ok(())
}

/// The daemon must trust the observed units, not the status that it last reported.
fn stopped_unit_restarts(host: &Host, guest: Guest<'_>, before: &GuestRun) -> anyhow::Result<()> {
    host.run_ok(&["systemctl", "stop", "blixardd"])?;
    host.run_ok(&["systemctl", "stop", &guest.unit()])?;
    guest.await_no_unit()?;
    host.run_ok(&["systemctl", "start", "blixardd"])?;
    await_new_run(guest, before, 1).context("the unit was stopped while the daemon was stopped").map(drop)
}
