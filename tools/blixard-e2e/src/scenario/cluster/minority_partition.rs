//! One server is partitioned. It rejects requests clearly, the others continue, and it catches up afterwards.

use anyhow::{Context as _, ensure};

use super::{await_equal_states, await_voters, check_no_quorum, leader, members, text, three, writers};
use crate::scenario::{Area, Context, Needs, Scenario, Tier};
use crate::wait::{self, Seen};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "minority_partition",
    shows: "a partitioned leader rejects writes and linearizable reads with one error, and rejoins afterwards",
    tier: Tier::Long,
    area: Area::Cluster,
    needs: Needs::Blixard,
    run,
};

fn run(context: &mut Context) -> anyhow::Result<()> {
    let hosts = three(context)?;
    let [first, ..] = hosts.as_slice() else { anyhow::bail!("no hosts") };
    writers::deploy_sleepers(first, 1)?;
    let cut = leader(&hosts, first)?;
    let other = hosts.iter().find(|host| host.name() != cut.name()).context("no other host")?;
    let test_cluster = context.last_cluster()?;
    test_cluster.cut(cut)?;
    // Both must fail, even though the old leader cannot know yet that it was deposed.
    check_no_quorum(cut, &["blixard", "vm", "stop", "--no-wait", "sleeper-1"])?;
    check_no_quorum(cut, &["blixard", "vm", "list"])?;
    let stale = cut.run_ok(&["blixard", "vm", "list", "--stale"])?;
    ensure!(stale.contains("sleeper-1"), "the stale read does not show the VM: {stale}");
    cut.run_ok(&["blixard", "cluster", "status"])?;

    wait::until("the majority to accept a write", super::LIMIT, || {
        let output = other.run(&["blixard", "vm", "stop", "--no-wait", "sleeper-1"])?;
        Ok(if output.status.success() { Seen::Done(()) } else { Seen::Instead(output.stderr) })
    })?;
    // A busy server can briefly appear unreachable too.
    wait::until("only the partitioned server to be unreachable", super::LIMIT, || {
        let status = super::cluster_status(other, &[])?;
        let unreachable = |member: &&serde_json::Value| !text(member, "unreachable").is_empty();
        let lost: Vec<_> =
            members(&status).iter().filter(unreachable).map(|one| text(one, "node").to_owned()).collect();
        Ok(if lost == [cut.name()] { Seen::Done(()) } else { Seen::Instead(format!("{lost:?}")) })
    })?;

    test_cluster.reconnect(cut)?;
    await_voters(cut, hosts.len())?;
    let shown = cut.run_ok(&["blixard", "vm", "show", "-o", "json", "sleeper-1"])?;
    ensure!(shown.contains("\"desired\": \"stopped\""), "the server has not caught up: {shown}");
    await_equal_states(&hosts).map(drop)
}
