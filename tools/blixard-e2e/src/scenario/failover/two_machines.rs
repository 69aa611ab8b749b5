//! Planned work in a cluster of two machines, of which only one votes, stops no VM on the other machine.

use std::time::Duration;

use anyhow::ensure;

use super::runners::{self, Runner};
use super::{Span, Trio, await_healthy, status};
use crate::host::Host;
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, await_voters, start_cluster_with};
use crate::scenario::guest::field;

const VM: &str = "web";
/// Longer than the default lease and heartbeat timeout.
const OUTAGE: Duration = Duration::from_secs(12);
/// Longer than [`OUTAGE`], and short enough to wait for its end.
const FENCING: &str = "[fencing]\nrestart_lease_ms = 30000\n";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let hosts = start_cluster_with(context, [Kind::AllRoles; 2], FENCING)?;
    let [voter, other] = &hosts;
    let trio = Trio::watching(&hosts, &[])?;
    runners::deploy_on(voter, &hosts, other, &[Runner::sleeper(VM)])?;
    let run = trio.await_run(VM)?;
    status::await_armed(voter)?;
    ensure!(!status::is_endless(other)?, "the lease has no deadline");

    stopped_daemon_keeps_vms(&trio, [voter, other], &run)?;
    voter_pauses_failover(&trio, [voter, other], &run)?;
    status::check_none_lost(voter)?;

    context.last_cluster()?.cut(other)?;
    trio.await_elsewhere(VM, other.name())?;
    await_healthy(voter, VM)?;
    trio.check_never_twice()
}

fn stopped_daemon_keeps_vms(trio: &Trio, [voter, other]: [&Host; 2], run: &Span) -> anyhow::Result<()> {
    other.run_ok(&["systemctl", "stop", "blixardd"])?;
    let failover = status::failover(voter)?;
    ensure!(status::lists(&failover, "extended", other) && field(&failover, "paused") == false, "{failover}");
    trio.check_running_for(OUTAGE, &[run])?;
    ensure!(status::count_events(voter, "lease-extended")? == 1, "expected one lease extension");
    status::check_none_lost(voter)?;
    other.run_ok(&["systemctl", "start", "blixardd"])?;
    // The VM must not owe its survival in the next step to the extension.
    status::await_armed(voter)
}

fn voter_pauses_failover(trio: &Trio, [voter, other]: [&Host; 2], run: &Span) -> anyhow::Result<()> {
    voter.shutdown()?;
    ensure!(status::is_endless(other)?, "the lease still has a deadline");
    let (failover, took) = crate::wait::timed(|| status::failover(other));
    let failover = failover?;
    ensure!(
        field(&failover, "paused") == true && field(&failover, "pausedByOperator") == false,
        "{failover}"
    );
    ensure!(status::lists(&failover, "pausedFor", voter), "{failover}");
    let shown = other.run(&["blixard", "status"])?;
    ensure!(shown.stdout.contains("paused"), "{}", shown.unexpected("did not show the pause"));
    trio.check_running_for(OUTAGE.saturating_sub(took), &[run])?;

    voter.boot()?;
    await_voters(voter, 1)?;
    status::await_armed(voter)?;
    ensure!(!status::is_endless(other)?, "the lease has no deadline after the resume");
    for kind in ["failover-paused", "failover-resumed"] {
        ensure!(status::count_events(voter, kind)? == 1, "expected one {kind} event");
    }
    trio.check_running_for(Duration::ZERO, &[run])
}
