//! A host dies, and its VMs restart on other hosts.

use super::{Trio, await_healthy, figure};
use crate::fixture::Fixture;
use crate::scenario::Context;

const VMS: [&str; 2] = ["hello", "world"];

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let trio = Trio::with(context, "default", Fixture::Guests, &VMS)?;
    let victim = trio.vm_on(false, &VMS)?;
    let host = trio.host(&victim.host)?;
    let killed = trio.watch.now();
    host.kill()?;
    let moved = trio.await_elsewhere(&victim.vm, &victim.host)?;
    figure("from the kill until the unit is active elsewhere", killed, moved.from);
    let queried = trio.host(&moved.host)?;
    await_healthy(queried, &victim.vm)?;
    figure("from the kill until the guest is healthy", killed, trio.watch.now());
    for vm in VMS.iter().filter(|&&vm| vm != victim.vm) {
        let runs = trio.watch.spans().into_iter().filter(|span| span.vm == *vm).count();
        anyhow::ensure!(runs == 1, "{vm} was restarted: {:?}", trio.watch.spans());
    }
    trio.check_never_twice()
}
