//! A host reboots after its VMs have moved.

use anyhow::{Context as _, ensure};

use super::{GUESTS, Trio, await_back, await_healthy, figure};
use crate::fixture::{self, Fixture};
use crate::scenario::Context;
use crate::scenario::guest::Guest;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let trio = Trio::with_guests(context)?;
    let before = trio.vm_on(false, &GUESTS)?;
    let host = trio.host(&before.host)?;
    host.kill()?;
    let killed = trio.watch.now();
    let after = trio.await_elsewhere(&before.vm, &before.host)?;
    figure("from the crash until the unit is active elsewhere", killed, after.from);
    host.boot()?;
    super::super::cluster::await_voters(host, 3)?;
    let queried = trio.other_than(host)?;
    await_back(queried)?;
    await_healthy(host, &before.vm)?;
    // The moved VM must stay away. Below, a new VM checks that the host is eligible again.
    let spans = trio.watch.spans();
    let again = spans.iter().filter(|span| span.vm == before.vm && span.host == before.host).count();
    ensure!(again == 1, "the VM restarted on the old host: {spans:?}");
    // Wait for the boot, or the guest would miss the shutdown request.
    let name = GUESTS.into_iter().find(|vm| *vm == before.vm).context("unknown VM")?;
    Guest { host: trio.host(&after.host)?, name }.await_boot_after(0)?;
    // An existing VM prefers its previous host, while a new one goes to the emptiest.
    queried.run_ok(&["blixard", "vm", "delete", &before.vm])?;
    let flake = fixture::prepare(queried, Fixture::ThreeGuests)?;
    queried.run_ok(&["blixard", "deploy", &flake])?;
    await_healthy(host, &before.vm)?;
    ensure!(trio.run_of(&before.vm)?.host == before.host, "the emptiest host is not used: {spans:?}");
    trio.check_never_twice()
}
