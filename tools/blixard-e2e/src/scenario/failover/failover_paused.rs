//! A partition has no effect while failover is paused. Once it is armed again, each VM follows its partition policy.

use std::time::Duration;

use anyhow::ensure;

use super::runners::{self, LOCAL_VOLUME, REPLACE, Runner};
use super::{Span, Trio, await_back, await_healthy, status};
use crate::host::Host;
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, await_ready, start_cluster};
use crate::scenario::guest::{Guest, field};
use crate::test_cluster::TestCluster;

const FENCED: &str = "fenced";
const REPLACED: &str = "replaced";
const DATABASE: &str = "database";
/// Longer than the default heartbeat timeout.
const OUTAGE: Duration = Duration::from_secs(10);

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let hosts = start_cluster(context, [Kind::AllRoles; 3])?;
    let [queried, _, host] = &hosts;
    hosts.iter().try_for_each(|host| await_ready(queried, host))?;
    let trio = Trio::watching(&hosts, &[])?;
    let cluster = context.last_cluster()?;
    let vms = [(FENCED, ""), (REPLACED, REPLACE), (DATABASE, LOCAL_VOLUME)];
    runners::deploy_on(
        queried,
        &hosts,
        host,
        &vms.map(|(name, spec)| Runner::sleeper(name).with_spec(spec)),
    )?;
    let runs = [&trio.await_run(FENCED)?, &trio.await_run(REPLACED)?, &trio.await_run(DATABASE)?];

    partition_during_pause(&trio, cluster, [queried, host], runs)?;
    cluster.reconnect(host)?;
    status::await_armed(queried)?;
    ensure!(!status::is_endless(host)?, "the lease has no deadline after the resume");
    trio.check_running_for(Duration::ZERO, &runs)?;
    status::check_none_lost(queried)?;
    partition_when_armed(&trio, cluster, [queried, host], runs)?;
    trio.check_never_twice_except(&[REPLACED, DATABASE])
}

fn set_failover(queried: &Host, verb: &str, expected: &str) -> anyhow::Result<()> {
    let printed = queried.run_ok(&["blixard", "cluster", "failover", verb])?;
    ensure!(printed.lines().any(|line| line.starts_with(expected)), "{printed}");
    Ok(())
}

fn partition_during_pause(
    trio: &Trio,
    cluster: &TestCluster,
    [queried, host]: [&Host; 2],
    runs: [&Span; 3],
) -> anyhow::Result<()> {
    set_failover(queried, "pause", "failover paused")?;
    for host in &trio.hosts {
        ensure!(status::is_endless(host)?, "the lease of {} still has a deadline", host.name());
    }
    cluster.cut(host)?;
    trio.check_running_for(OUTAGE, &runs)?;
    let failover = status::failover(queried)?;
    ensure!(field(&failover, "paused") == true && field(&failover, "pausedByOperator") == true, "{failover}");
    runners::deploy(queried, &[Runner::sleeper("new")])?;
    status::check_none_lost(queried)?;

    // The host has not confirmed a deadline, so it may run its VMs indefinitely.
    set_failover(queried, "resume", "failover resumed")?;
    trio.check_running_for(OUTAGE, &runs)?;
    let failover = status::failover(queried)?;
    ensure!(field(&failover, "paused") == false && status::lists(&failover, "disarmed", host), "{failover}");
    runners::deploy(queried, &[Runner::sleeper("newer")])?;
    status::check_none_lost(queried)
}

fn partition_when_armed(
    trio: &Trio,
    cluster: &TestCluster,
    [queried, host]: [&Host; 2],
    [_, replaced, database]: [&Span; 3],
) -> anyhow::Result<()> {
    cluster.cut(host)?;
    for vm in [FENCED, REPLACED] {
        trio.await_elsewhere(vm, host.name())?;
        await_healthy(queried, vm)?;
    }
    ensure!(status::count_events(queried, "node-lost")? == 1, "expected one lost host");
    let shown = Guest { host: queried, name: DATABASE }.shown()?;
    ensure!(field(&shown, "node") == host.name(), "the VM with a local volume was unplaced: {shown}");
    ensure!(trio.run_of(DATABASE)? == *database, "{:?}", trio.watch.spans());

    // Only an operator can release the VM whose volume is on the lost host.
    let output = queried.run(&["blixard", "volume", "forget", DATABASE, "--confirm"])?;
    let warns = [&output.stdout, &output.stderr].iter().any(|text| text.contains("may still be running"));
    ensure!(output.status.success() && warns, "{}", output.unexpected("should have warned and succeeded"));
    let successors = [&trio.await_elsewhere(DATABASE, host.name())?, &trio.run_of(REPLACED)?];
    trio.check_running_for(Duration::ZERO, &[replaced, database])?;

    cluster.reconnect(host)?;
    await_back(queried)?;
    [replaced, database].into_iter().try_for_each(|run| trio.await_end(run))?;
    trio.check_running_for(Duration::ZERO, &successors)
}
