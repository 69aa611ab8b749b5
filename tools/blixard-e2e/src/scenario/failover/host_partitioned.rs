//! A host is partitioned. Its VMs stop before they start elsewhere.

use anyhow::{Context as _, ensure};

use super::{Trio, await_back, await_healthy, figure};
use crate::fixture::Fixture;
use crate::scenario::Context;

const VMS: [&str; 2] = ["hello", "world"];

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let trio = Trio::with(context, "default", Fixture::Guests, &VMS)?;
    let before = trio.vm_on(false, &VMS)?;
    let host = trio.host(&before.host)?;
    let cut = trio.watch.now();
    context.last_cluster()?.cut(host)?;
    let after = trio.await_elsewhere(&before.vm, &before.host)?;
    let ended = |span: &super::Span| span.vm == before.vm && span.host == before.host;
    let old = trio.watch.spans().into_iter().find(ended).and_then(|span| span.to);
    let old = old.context("the guest still runs on the partitioned host")?;
    ensure!(old < after.from, "the old guest ended at {old:?}, the new one began at {:?}", after.from);
    figure("from the partition until the guest is fenced", cut, old);
    figure("from the partition until the new run", cut, after.from);
    figure("gap between the runs", old, after.from);
    await_healthy(trio.host(&after.host)?, &before.vm)?;

    context.last_cluster()?.reconnect(host)?;
    await_back(trio.other_than(host)?)?;
    await_healthy(host, &before.vm)?;
    let here = trio.watch.spans().into_iter().filter(ended).count();
    ensure!(here == 1, "the VM restarted on the old host: {:?}", trio.watch.spans());
    trio.check_never_twice()
}
