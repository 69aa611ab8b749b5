//! A daemon restart that is shorter than a lease has no effect on VMs.

use std::time::Duration;

use super::{GUESTS, LIMIT, Trio, await_healthy, figure, lease_of, status};
use crate::host::Host;
use crate::scenario::Context;
use crate::scenario::cluster::await_voters;
use crate::wait::{self, Seen};

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let trio = Trio::with_guests(context)?;
    let leases = || trio.hosts.iter().map(lease_of).collect::<anyhow::Result<Vec<_>>>();
    let before = leases()?;
    for round in 0..2 {
        for host in &trio.hosts {
            let begun = trio.watch.now();
            let how = if round == 0 { "restart" } else { "kill --signal=KILL" };
            host.shell(&format!("systemctl {how} blixardd"))?;
            await_voters(host, 3)?;
            figure(&format!("{} after {how}: all servers respond", host.name()), begun, trio.watch.now());
            super::await_renewed(&trio.hosts)?;
            await_extension_ended(host)?;
        }
    }
    for vm in GUESTS {
        await_healthy(trio.host("n1")?, vm)?;
    }
    for host in &trio.hosts {
        await_awake(host)?;
    }
    let after = leases()?;
    anyhow::ensure!(before == after, "a lease expired: {before:?} {after:?}");
    let spans = trio.watch.spans();
    anyhow::ensure!(spans.len() == GUESTS.len() && spans.iter().all(|span| span.to.is_none()), "{spans:?}");
    Ok(())
}

/// The leader and the lease watchdog must both drop the extended lease, long before its two minutes are over.
fn await_extension_ended(host: &Host) -> anyhow::Result<()> {
    wait::until("the extended lease to end", Duration::from_secs(40), || {
        let failover = status::failover(host)?;
        let is_extended = status::lists(&failover, "extended", host);
        Ok(if is_extended { Seen::Instead(failover.to_string()) } else { Seen::Done(()) })
    })?;
    let left = status::lease_left(host)?;
    anyhow::ensure!(left < Duration::from_secs(30), "the watchdog of {} waits for {left:?}", host.name());
    Ok(())
}

/// A host that runs a VM under a lease must inhibit sleep, also after a daemon restart (lease rule R9).
fn await_awake(host: &Host) -> anyhow::Result<()> {
    wait::until("the host to inhibit sleep", LIMIT, || {
        let locks = host.run_ok(&["systemd-inhibit", "--list", "--no-legend"])?;
        let kept =
            locks.lines().any(|lock| ["Blixard", "sleep", "block"].iter().all(|word| lock.contains(word)));
        Ok(if kept { Seen::Done(()) } else { Seen::Instead(locks) })
    })
}
