//! A host dies, is partitioned or hangs. Its VM stops there before it starts elsewhere, and does not return.

use std::time::Duration;

use anyhow::ensure;

use super::{GUESTS, LIMIT, Span, Trio, await_back, await_healthy, events_or_nothing, figure};
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::scenario::Context;
use crate::scenario::cluster::await_voters;
use crate::scenario::guest::Guest;
use crate::wait::{self, Seen};

const VMS: [&str; 2] = ["hello", "world"];

/// Applies a fault to the host of a run, and waits until the VM is healthy on another host. Returns the new run.
fn fail_over(
    trio: &Trio,
    run: &Span,
    fault: impl FnOnce(&Host) -> anyhow::Result<()>,
) -> anyhow::Result<Span> {
    let begun = trio.watch.now();
    fault(trio.host(&run.host)?)?;
    let next = trio.await_elsewhere(&run.vm, &run.host)?;
    let ended = trio.end_of(run)?;
    ensure!(ended < next.from, "the old run ended at {ended:?}, but the new one began at {:?}", next.from);
    figure("from the fault until the old run has ended", begun, ended);
    figure("from the fault until the unit is active elsewhere", begun, next.from);
    await_healthy(trio.host(&next.host)?, &run.vm)?;
    figure("from the fault until the guest is healthy", begun, trio.watch.now());
    Ok(next)
}

/// Waits until the host of a run has returned, and checks that it has not started the VM again.
fn check_return(trio: &Trio, run: &Span) -> anyhow::Result<()> {
    let host = trio.host(&run.host)?;
    await_voters(host, 3)?;
    await_back(trio.other_than(host)?)?;
    await_healthy(host, &run.vm)?;
    trio.check_not_restarted(run)?;
    trio.check_never_twice()
}

fn check_others_kept_running(trio: &Trio, moved: &Span) -> anyhow::Result<()> {
    let stopped = trio.watch.spans().into_iter().find(|span| span.to.is_some() && span.vm != moved.vm);
    ensure!(stopped.is_none(), "the VM of another host has stopped: {stopped:?}");
    trio.check_never_twice()
}

pub(crate) fn host_killed(context: &mut Context) -> anyhow::Result<()> {
    let trio = Trio::with(context, "default", Fixture::Guests, &VMS)?;
    let run = trio.vm_on(false, &VMS)?;
    fail_over(&trio, &run, Host::kill)?;
    check_others_kept_running(&trio, &run)
}

/// The other hosts must find the new leader before their leases expire.
pub(crate) fn leader_and_host_die_together(context: &mut Context) -> anyhow::Result<()> {
    let trio = Trio::with_guests(context)?;
    let run = trio.vm_on(true, &GUESTS)?;
    fail_over(&trio, &run, Host::kill)?;
    check_others_kept_running(&trio, &run)
}

pub(crate) fn host_partitioned(context: &mut Context) -> anyhow::Result<()> {
    let trio = Trio::with(context, "default", Fixture::Guests, &VMS)?;
    let cluster = context.last_cluster()?;
    let run = trio.vm_on(false, &VMS)?;
    fail_over(&trio, &run, |host| cluster.cut(host))?;
    cluster.reconnect(trio.host(&run.host)?)?;
    check_return(&trio, &run)
}

pub(crate) fn daemon_hung(context: &mut Context) -> anyhow::Result<()> {
    let trio = Trio::with_guests(context)?;
    let run = trio.vm_on(false, &GUESTS)?;
    fail_over(&trio, &run, |host| host.shell("systemctl kill --signal=STOP blixardd").map(drop))?;

    // systemd may have queued a restart of the killed unit. If the daemon resumed first, that restart would run the
    // start guard, which refuses it, but which the monitor cannot tell from the VM.
    let host = trio.host(&run.host)?;
    host.await_no_output(
        LIMIT,
        "systemctl list-units --no-legend --state=activating 'blixard-*'; systemctl list-jobs --no-legend 'blixard-*'",
    )?;
    host.shell("systemctl kill --signal=CONT blixardd")?;
    check_return(&trio, &run)
}

pub(crate) fn host_reboot(context: &mut Context) -> anyhow::Result<()> {
    let trio = Trio::with_guests(context)?;
    let run = trio.vm_on(false, &GUESTS)?;
    let next = fail_over(&trio, &run, Host::kill)?;
    let host = trio.host(&run.host)?;
    host.boot()?;
    check_return(&trio, &run)?;

    // Wait for the boot, or the guest would miss the shutdown request.
    let name = run.vm.as_str();
    Guest { host: trio.host(&next.host)?, name }.await_boot_after(0)?;
    // The host is eligible again. An existing VM prefers its previous host, while a new one goes to the emptiest.
    let queried = trio.other_than(host)?;
    queried.run_ok(&["blixard", "vm", "delete", name])?;
    fixture::deploy(queried, Fixture::ThreeGuests)?;
    await_healthy(host, name)?;
    ensure!(trio.run_of(name)?.host == run.host, "the emptiest host is not used: {:?}", trio.watch.spans());
    trio.check_never_twice()
}

/// Returns, per round, the time from killing a VM's host until its unit was active on another. The killed host may be
/// the leader.
///
/// # Errors
/// If the VM does not move, or runs twice.
pub fn time_host_deaths(context: &mut Context, profile: &str, rounds: u32) -> anyhow::Result<Vec<Duration>> {
    const VM: &str = "sleeper-1";
    let trio = Trio::with(context, profile, Fixture::Sleepers(1), &[VM])?;
    let mut times = Vec::new();
    for _ in 0..rounds {
        let run = trio.run_of(VM)?;
        let (host, queried) = (trio.host(&run.host)?, trio.other_than(trio.host(&run.host)?)?);
        let times_back = || anyhow::Ok(events_or_nothing(queried)?.matches("node-back").count());
        let before = times_back()?;
        let killed = trio.watch.now();
        host.kill()?;
        let moved = trio.await_elsewhere(VM, &run.host)?;
        times.push(moved.from.saturating_sub(killed));
        host.boot()?;
        await_voters(queried, 3)?;
        wait::until("the host to return", LIMIT, || {
            let back = times_back()?;
            Ok(if back > before { Seen::Done(()) } else { Seen::Instead(format!("{back} times")) })
        })?;
    }
    trio.check_never_twice()?;
    Ok(times)
}
