//! A daemon hangs. Its host's lease expires, and it does not restart the VM when it resumes.

use anyhow::{Context as _, ensure};

use super::{GUESTS, Trio, await_back, await_healthy, figure};
use crate::scenario::Context;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let trio = Trio::with_guests(context)?;
    let before = trio.vm_on(false, &GUESTS)?;
    let host = trio.host(&before.host)?;
    let stopped = trio.watch.now();
    host.run_ok(&["systemctl", "kill", "--signal=STOP", "blixardd"])?;
    let after = trio.await_elsewhere(&before.vm, &before.host)?;
    let here = |span: &super::Span| span.vm == before.vm && span.host == before.host;
    let old = trio.watch.spans().into_iter().find(here).and_then(|span| span.to);
    let old = old.context("the VM still runs on the hung host")?;
    ensure!(old < after.from, "the old run ended at {old:?}, but the new one began at {:?}", after.from);
    figure("from SIGSTOP until the VM is fenced", stopped, old);
    figure("from SIGSTOP until the new run", stopped, after.from);

    // systemd may have queued a restart of the killed unit. If the daemon resumed first, that restart would run the
    // start guard, which refuses it, but which the monitor cannot tell from the VM.
    host.await_success(
        r#"test -z "$(systemctl list-units --no-legend --state=activating 'blixard-*'; systemctl list-jobs --no-legend 'blixard-*')""#,
    )?;
    host.run_ok(&["systemctl", "kill", "--signal=CONT", "blixardd"])?;
    let queried = trio.other_than(host)?;
    await_back(queried)?;
    await_healthy(queried, &before.vm)?;
    let runs = trio.watch.spans().into_iter().filter(here).count();
    ensure!(runs == 1, "the VM restarted on the old host: {:?}", trio.watch.spans());
    trio.check_never_twice()
}
