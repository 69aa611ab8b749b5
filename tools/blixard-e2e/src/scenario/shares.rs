//! Host directories shared with a guest through virtiofs.

use std::time::Duration;

use anyhow::{Context as _, ensure};

use super::Context;
use super::cluster::{Kind, init, join_with};
use super::guest::{Guest, GuestRun, await_new_run};
use crate::expect_texts;
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::wait::{self, Seen};

const LIMIT: Duration = Duration::from_mins(10);
const VM: &str = "clerk";
const FILES: &str = "blixard-vm-default-clerk-fs.service";
const SHARING: &str = "[host]\nshared_directories = { \"/srv/work\" = { writable = true } }\n";
/// The host is partitioned soon after a restart of its daemon, and an extended lease would delay its fencing.
const FENCING: &str = "[fencing]\nrestart_lease_ms = 0\n";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let hosts = context.test_cluster(3)?.hosts().to_vec();
    let [server, sharing @ ..] = hosts.as_slice() else { anyhow::bail!("no hosts") };
    init(server, &binaries, Kind::AllRoles, "")?;
    for host in sharing {
        host.shell(&format!("mkdir /srv/work; echo from-{} > /srv/work/notice", host.name()))?;
        join_with(host, &binaries, server, Kind::Host, &[SHARING, FENCING].concat())?;
    }
    let flake = fixture::prepare(server, Fixture::Shares)?;
    nothing_else_is_shared(server, &flake)?;

    server.run_ok(&["blixard", "deploy", &format!("{flake}#{VM}")])?;
    let host = host_of(server, sharing)?;
    let guest = Guest { host, name: VM };
    sees_its_directories(guest, 1)?;
    let run = guest.healthy()?;
    server.shell(&format!(
        "blixard vm explain {VM} | grep 'has data in shared directories of {}'",
        host.name()
    ))?;

    let run = virtiofsd_survives_hypervisor_restart(guest, &run)?;
    let run = guest_restarts_with_virtiofsd(guest, &run)?;
    outlives_the_daemon(guest, &run)?;
    moves_only_on_request(context, server, sharing, host)?;
    nothing_is_left(server, sharing)
}

/// Checks that the output gives this reason, ignoring line breaks.
fn is_not_shared(printed: &str, directory: &str) -> anyhow::Result<()> {
    let words = printed.split_whitespace().collect::<Vec<_>>().join(" ");
    ensure!(words.contains(&format!("does not allow sharing {directory}")), "{printed}");
    Ok(())
}

/// A flake cannot share a directory that the host does not allow.
fn nothing_else_is_shared(server: &Host, flake: &str) -> anyhow::Result<()> {
    let refused = server.run(&["blixard", "deploy", &format!("{flake}#thief")])?.refused()?;
    is_not_shared(&refused, "/etc")?;
    server.run_ok(&["blixard", "vm", "delete", "thief"]).map(drop)
}

/// Returns the host that runs the VM.
fn host_of<'a>(server: &Host, hosts: &'a [Host]) -> anyhow::Result<&'a Host> {
    wait::until("the guest to run on a host with the directory", LIMIT, || {
        for host in hosts {
            if files_pid(host)?.is_some() {
                return Ok(Seen::Done(host));
            }
        }
        Ok(Seen::Instead(server.run_ok(&["blixard", "vm", "show", VM])?))
    })
}

/// Returns the main PID of the virtiofsd unit, if it is running.
fn files_pid(host: &Host) -> anyhow::Result<Option<u32>> {
    Ok(Some(host.main_pid(FILES)?.parse()?).filter(|&pid| pid != 0))
}

/// Checks the guest's access to its shares, and that `boots` boots have written to the directory.
fn sees_its_directories(guest: Guest<'_>, boots: usize) -> anyhow::Result<()> {
    guest.await_boot_after(boots - 1)?;
    let console = guest.console()?;
    let book = format!("blixard-share book {boots} notice from-{}", guest.host.name());
    let expected = [
        "blixard-share reads the store",
        "blixard-share does not write to the store",
        "blixard-share makes no devices",
        "blixard-share makes setgid directories",
        "blixard-share makes no setid files",
        &book,
    ];
    expect_texts(&console, &expected)?;
    let written = guest.host.run_ok(&["cat", "/srv/work/book"])?;
    ensure!(written.lines().count() == boots, "the host sees {written:?}");
    for boot in guest.boots()? {
        ensure!(written.contains(&boot), "the host does not see what boot {boot} wrote: {written:?}");
    }
    Ok(())
}

/// A killed hypervisor restarts and reconnects to the same virtiofsd.
fn virtiofsd_survives_hypervisor_restart(guest: Guest<'_>, before: &GuestRun) -> anyhow::Result<GuestRun> {
    let files = files_pid(guest.host)?;
    guest.host.run_ok(&["kill", "-KILL", &before.main_pid.to_string()])?;
    let run = await_new_run(guest, before, 1)?;
    sees_its_directories(guest, 2)?;
    ensure!(files_pid(guest.host)? == files, "virtiofsd {files:?} was restarted");
    Ok(run)
}

/// If virtiofsd dies, the guest cannot recover and must restart.
fn guest_restarts_with_virtiofsd(guest: Guest<'_>, before: &GuestRun) -> anyhow::Result<GuestRun> {
    guest.host.run_ok(&["pkill", "-KILL", "--newest", "virtiofsd"])?;
    let run = await_new_run(guest, before, 2)?;
    sees_its_directories(guest, 3)?;
    ensure!(run.epoch == before.epoch, "the VM was placed again: {run:?} after {before:?}");
    Ok(run)
}

fn outlives_the_daemon(guest: Guest<'_>, before: &GuestRun) -> anyhow::Result<()> {
    let files = files_pid(guest.host)?;
    guest.host.run_ok(&["systemctl", "restart", "blixardd"])?;
    let after = guest.healthy()?;
    ensure!(after == *before, "the guest was {before:?} and is {after:?}");
    ensure!(files_pid(guest.host)? == files, "virtiofsd {files:?} was restarted");
    Ok(())
}

/// Lists the hypervisors and virtiofsd processes on a host.
fn processes(host: &Host) -> anyhow::Result<String> {
    Ok(host.run(&["pgrep", "--list-full", "virtiofsd|qemu"])?.stdout)
}

/// A partitioned host fences both processes, and the VM waits until an operator abandons its files.
fn moves_only_on_request(
    context: &mut Context,
    server: &Host,
    sharing: &[Host],
    host: &Host,
) -> anyhow::Result<()> {
    context.last_cluster()?.cut(host)?;
    let other = sharing.iter().find(|other| other.name() != host.name()).context("no other host")?;
    server.await_success(&format!("blixard node list | grep '^{}.*lost'", host.name()))?;
    let left = processes(host)? + &processes(other)?;
    ensure!(left.is_empty(), "the hosts run {left}");
    server.shell(&format!(
        "blixard vm explain {VM} | grep leave-directories
        blixard vm move {VM} --leave-directories"
    ))?;
    let guest = Guest { host: other, name: VM };
    other.await_success("test -s /srv/work/book")?;
    ensure!(files_pid(other)?.is_some(), "virtiofsd is not running on {}", other.name());
    context.last_cluster()?.reconnect(host)?;
    let guest = Guest { host: server, ..guest };
    guest.await_status("healthy")?;
    // Wait for the boot, or the guest would miss the shutdown request that follows.
    guest.await_boot_after(0)
}

/// Deleting the VM leaves only the files that it wrote to the share.
fn nothing_is_left(server: &Host, sharing: &[Host]) -> anyhow::Result<()> {
    server.run_ok(&["blixard", "vm", "delete", VM])?;
    for host in sharing {
        Guest { host, name: VM }.await_no_unit()?;
        let left = processes(host)?;
        ensure!(left.is_empty(), "{} still runs {left}", host.name());
        host.await_success(&format!("test ! -e /var/lib/blixard/vms/default/{VM}"))?;
        ensure!(!host.run_ok(&["cat", "/srv/work/book"])?.is_empty(), "the shared file was deleted");
    }
    Ok(())
}
