//! The host that dies is also the leader.

use super::{GUESTS, Trio, await_healthy, figure};
use crate::scenario::Context;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let trio = Trio::with_guests(context)?;
    let victim = trio.vm_on(true, &GUESTS)?;
    let killed = trio.watch.now();
    trio.host(&victim.host)?.kill()?;
    let moved = trio.await_elsewhere(&victim.vm, &victim.host)?;
    figure("from the kill until the unit is active elsewhere", killed, moved.from);
    trio.print_timeline(killed)?;
    await_healthy(trio.host(&moved.host)?, &victim.vm)?;
    // The other hosts must find the new leader before their leases expire.
    let lapsed = trio.watch.spans().into_iter().find(|span| span.to.is_some() && span.vm != victim.vm);
    anyhow::ensure!(lapsed.is_none(), "another host's lease expired during the election: {lapsed:?}");
    trio.check_never_twice()
}
