//! One server is partitioned. It rejects requests clearly, the others continue, and it catches up afterwards.

use anyhow::{Context as _, ensure};

use super::{
    await_equal_states, await_voters, check_no_quorum, check_unavailable, leader, members, text, three,
    writers,
};
use crate::host::Host;
use crate::scenario::Context;
use crate::wait::{self, Seen};

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let hosts = three(context)?;
    let [first, ..] = &hosts;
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

    other.await_success("blixard vm stop --no-wait sleeper-1")?;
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
    await_equal_states(&hosts)?;

    follower_without_replication_is_behind(&hosts, leader(&hosts, first)?)?;
    await_equal_states(&hosts).map(drop)
}

/// A follower reaches the leader, but receives no log. The cluster has a quorum, so its errors must not deny that.
fn follower_without_replication_is_behind(hosts: &[Host], leader: &Host) -> anyhow::Result<()> {
    const BEHIND: &str = "this server is behind the leader";
    let follower = hosts.iter().find(|host| host.name() != leader.name()).context("no follower")?;
    follower.shell(
        "nft 'table inet test { chain input { type filter hook input priority 0; tcp dport 7440 drop; }; }'",
    )?;
    check_unavailable(follower, &["blixard", "vm", "start", "--no-wait", "sleeper-1"], BEHIND)?;
    check_unavailable(follower, &["blixard", "vm", "list"], BEHIND)?;
    let shown = leader.run_ok(&["blixard", "vm", "show", "-o", "json", "sleeper-1"])?;
    ensure!(shown.contains("\"desired\": \"running\""), "the leader has not applied the write: {shown}");
    follower.shell("nft delete table inet test").map(drop)
}
