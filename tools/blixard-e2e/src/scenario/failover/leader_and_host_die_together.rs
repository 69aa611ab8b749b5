//! The host that dies is also the leader.

use super::{GUESTS, Trio, await_healthy, figure};
use crate::scenario::{Area, Context, Needs, Scenario, Tier};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "leader_and_host_die_together",
    shows: "the leader is killed with a VM on it: the next leader waits a full heartbeat timeout, then moves \
         the VM",
    tier: Tier::Long,
    area: Area::Failover,
    needs: Needs::Blixard,
    run,
};

fn run(context: &mut Context) -> anyhow::Result<()> {
    let trio = Trio::with_guests(context)?;
    let victim = trio.vm_on(true, &GUESTS)?;
    let killed = trio.watch.now();
    trio.host(&victim.host)?.kill()?;
    let moved = trio.await_elsewhere(&victim.vm, &victim.host)?;
    figure(SCENARIO.name, "from the kill until the unit is active elsewhere", killed, moved.from);
    trio.print_timeline(SCENARIO.name, killed)?;
    await_healthy(trio.host(&moved.host)?, &victim.vm)?;
    // The other hosts must find the new leader before their leases expire.
    let lapsed = trio.watch.spans().into_iter().find(|span| span.to.is_some() && span.vm != victim.vm);
    anyhow::ensure!(lapsed.is_none(), "another host's lease expired during the election: {lapsed:?}");
    trio.check_never_twice()
}
