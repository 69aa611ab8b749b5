//! A graceful host shutdown also shuts its guests down gracefully.

use anyhow::{Context as _, ensure};

use super::{Trio, await_back, await_healthy, figure};
use crate::expect_text;
use crate::fixture::Fixture;
use crate::scenario::Context;
use crate::scenario::cluster::await_voters;
use crate::scenario::guest::Guest;

const VMS: [&str; 2] = ["hello", "world"];

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    // Lease extensions are enabled, but a host that shuts down must not take one.
    let trio = Trio::with_fencing(context, "", Fixture::Guests, &VMS)?;
    let before = trio.vm_on(false, &VMS)?;
    let host = trio.host(&before.host)?;
    let name = before.vm.as_str();
    let guest = Guest { host, name };
    // Wait for the boot, or the guest would miss the shutdown request.
    guest.await_boot_after(0)?;
    // The guest now takes 15 s to shut down, longer than the drain unit's own timeout, so the unit must extend it. The
    // timeout still has to cover the unit's startup, which takes seconds on a busy machine.
    host.shell(&format!("echo linger >/run/blixard-vms/default/{name}/orders.in"))?;
    let short = "[Service]\nTimeoutStopSec=10s\n";
    host.write("/etc/systemd/system/blixard-drain.service.d/short.conf", short, 0o644)?;
    host.run_ok(&["systemctl", "daemon-reload"])?;
    let begun = trio.watch.now();
    host.shutdown()?;
    figure("the guest has stopped", begun, trio.end_of(&before)?);
    figure("the host is off", begun, trio.watch.now());
    let after = trio.await_elsewhere(&before.vm, &before.host)?;
    figure("the guest runs elsewhere", begun, after.from);
    await_healthy(trio.host(&after.host)?, &before.vm)?;

    // Stopping with its host is not a failure of the guest.
    let events = trio.other_than(host)?.run_ok(&["blixard", "events", "-o", "json", "--after", "0"])?;
    ensure!(!events.contains(r#""event":"failed""#) && events.contains("host-lost"), "{events}");
    ensure!(!events.contains("lease-extended") && !events.contains("failover-paused"), "{events}");

    host.boot()?;
    await_voters(host, 3)?;
    await_back(trio.other_than(host)?)?;
    let console = host.journal(&guest.unit())?;
    let down = format!("blixard-guest {name} down");
    ensure!(console.matches(&down).count() == 1, "expected exactly one graceful shutdown: {console}");
    expect_text(&host.journal("blixard-drain")?, "guest shut down")?;
    // Check the shutdown order.
    let units = "--unit=blixard-drain --unit=blixard-lease --unit=blixardd";
    let order = host.shell(&format!("journalctl --no-pager --boot=-1 --output=cat {units}"))?;
    let at = |words: &str| order.rfind(words).with_context(|| format!("no {words:?} in {order}"));
    for unit in ["blixard-lease", "blixardd"] {
        let stopped = at(&format!("Stopped {unit}.service"))?;
        ensure!(at("guest shut down")? < stopped, "{unit} stopped before the guest: {order}");
    }
    trio.check_not_restarted(&before)?;
    trio.check_never_twice()
}
