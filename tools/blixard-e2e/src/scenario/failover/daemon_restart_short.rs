//! A daemon restart that is shorter than a lease has no effect on VMs.

use super::{GUESTS, LIMIT, Trio, await_healthy, figure, lease_of};
use crate::host::Host;
use crate::scenario::{Area, Context, Needs, Scenario, Tier};
use crate::wait::{self, Seen};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "daemon_restart_short",
    shows: "every daemon is restarted in turn: no VM is affected and no lease expires",
    tier: Tier::Long,
    area: Area::Failover,
    needs: Needs::Blixard,
    run,
};

fn run(context: &mut Context) -> anyhow::Result<()> {
    let trio = Trio::with_guests(context)?;
    let leases = || trio.hosts.iter().map(lease_of).collect::<anyhow::Result<Vec<_>>>();
    let before = leases()?;
    for round in 0..2 {
        for host in &trio.hosts {
            let begun = trio.watch.now();
            let how = if round == 0 { "restart" } else { "kill --signal=KILL" };
            host.shell(&format!("systemctl {how} blixardd"))?;
            super::super::cluster::await_voters(host, 3)?;
            figure(
                SCENARIO.name,
                &format!("{} after {how}: all servers respond", host.name()),
                begun,
                trio.watch.now(),
            );
            super::await_renewed(&trio.hosts)?;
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

/// A host that runs a VM under a lease must inhibit sleep, also after a daemon restart (lease rule R9).
fn await_awake(host: &Host) -> anyhow::Result<()> {
    wait::until("the host to inhibit sleep", LIMIT, || {
        let locks = host.run_ok(&["systemd-inhibit", "--list", "--no-legend"])?;
        let kept =
            locks.lines().any(|lock| ["Blixard", "sleep", "block"].iter().all(|word| lock.contains(word)));
        Ok(if kept { Seen::Done(()) } else { Seen::Instead(locks) })
    })
}
