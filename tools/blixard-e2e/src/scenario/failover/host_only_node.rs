//! Hosts that are not servers: they hold no Raft log and depend on no particular server.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::{LIMIT, NO_EXTENSION, Trio, figure, lease_of};
use crate::expect_text;
use crate::fixture::{self, Fixture};
use crate::host::{Binaries, Host};
use crate::scenario::Context;
use crate::scenario::cluster::{
    Kind, await_ready, await_voters, check_unavailable, form, join, join_with, leader,
};
use crate::scenario::guest::{Guest, field};
use crate::wait::{self, Seen};

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [builder, second, third, one, other] = &context.hosts()?;
    let servers = [builder.clone(), second.clone(), third.clone()];
    form(&binaries, &[(builder, Kind::Builds), (second, Kind::Witness), (third, Kind::Witness)], "")?;
    // Each joins through a different server.
    for (host, server) in [(one, second), (other, third)] {
        join_with(host, &binaries, server, Kind::Host, &format!("[fencing]\n{NO_EXTENSION}"))?;
    }
    for host in [one, other] {
        host.run_ok(&["test", "!", "-e", "/var/lib/blixard/log"])?;
        await_ready(host, host)?;
    }

    let trio = Trio::watching(&[one.clone(), other.clone()], &[])?;
    other.run_ok(&["blixard", "node", "cordon", other.name()])?;
    let flake = fixture::prepare(one, Fixture::Guests)?;
    one.run_ok(&["blixard", "deploy", &flake]).context("deploying from a host-only node")?;
    for name in ["hello", "world"] {
        ensure!(trio.run_of(name)?.host == one.name(), "{name} runs on a cordoned host");
        Guest { host: one, name }.await_boot_after(0)?;
    }
    one.check_fetched("hello")?;
    survives_leader_kills(&trio, &servers, one)?;
    restarts_with_one_server_down(&trio, &servers, one)?;
    caller_is_recorded(second, one)?;
    closure_is_fetched_from_host(&trio, [builder, second, third], [one, other])?;
    new_server_is_discovered(&binaries, [builder, second, third], one)?;
    unreachable_servers_give_one_error(&servers, one)?;
    removed_host_is_rejected(second, one)?;
    trio.check_never_twice()
}

/// Requests are attributed to the user on the host, although a server executes them.
fn caller_is_recorded(server: &Host, host: &Host) -> anyhow::Result<()> {
    let by = format!("root on {}", host.name());
    expect_text(&server.run_ok(&["blixard", "vm", "history", "hello"])?, &by)?;
    // The daemon looks up the group at startup.
    host.shell(
        "groupadd --force blixard; useradd --groups blixard --uid 4711 alice; systemctl restart blixardd",
    )?;
    await_healthy_pair(host)?;
    for verb in ["stop", "start"] {
        host.run_ok(&["setpriv", "--reuid=4711", "--init-groups", "blixard", "vm", verb, "world"])?;
    }
    // Wait for the boot, or the guest would miss the shutdown request that follows.
    Guest { host, name: "world" }.await_boot_after(1)?;
    expect_text(&server.run_ok(&["blixard", "events"])?, &format!("(by uid 4711 on {})", host.name()))
}

fn survives_leader_kills(trio: &Trio, servers: &[Host], host: &Host) -> anyhow::Result<()> {
    let hello = Guest { host, name: "hello" };
    let (before, lease) = (hello.healthy()?, lease_of(host)?);
    for round in 0..3 {
        let leads = leader(servers, host)?;
        let begun = trio.watch.now();
        leads.run_ok(&["systemctl", "kill", "--signal=KILL", "blixardd"])?;
        host.run_ok(&["blixard", "vm", "list"]).context("calling after the leader was killed")?;
        figure("from the leader's kill until a call succeeds", begun, trio.watch.now());
        await_voters(host, 3).with_context(|| format!("round {round}"))?;
        super::await_renewed(std::slice::from_ref(host))?;
    }
    ensure!(hello.healthy()? == before, "the guest was restarted: {before:?}");
    ensure!(lease_of(host)? == lease, "the lease expired");
    untouched(trio)
}

fn restarts_with_one_server_down(trio: &Trio, servers: &[Host], host: &Host) -> anyhow::Result<()> {
    let lease = lease_of(host)?;
    for down in servers {
        down.run_ok(&["systemctl", "stop", "blixardd"])?;
        host.run_ok(&["systemctl", "restart", "blixardd"])?;
        await_healthy_pair(host)?;
        down.run_ok(&["systemctl", "start", "blixardd"])?;
        await_voters(host, 3)?;
        super::await_renewed(std::slice::from_ref(host))?;
    }
    ensure!(lease_of(host)? == lease, "the lease expired");
    untouched(trio)
}

fn await_healthy_pair(queried: &Host) -> anyhow::Result<()> {
    ["hello", "world"].into_iter().try_for_each(|vm| super::await_healthy(queried, vm))
}

/// Checks that neither VM has been restarted.
fn untouched(trio: &Trio) -> anyhow::Result<()> {
    let spans = trio.watch.spans();
    ensure!(spans.len() == 2 && spans.iter().all(|span| span.to.is_none()), "{spans:?}");
    Ok(())
}

/// With the builder down, only the first host has the closures.
fn closure_is_fetched_from_host(
    trio: &Trio,
    [builder, second, third]: [&Host; 3],
    [one, other]: [&Host; 2],
) -> anyhow::Result<()> {
    builder.run_ok(&["systemctl", "stop", "blixardd"])?;
    other.run_ok(&["blixard", "node", "uncordon", other.name()])?;
    other.run_ok(&["blixard", "node", "drain", one.name()])?;
    for vm in ["hello", "world"] {
        let moved = trio.await_elsewhere(vm, one.name())?;
        ensure!(moved.host == other.name(), "{moved:?}");
        super::await_healthy(second, vm)?;
        other.check_fetched(vm)?;
    }
    // Also checks that a server can stream the console from a host-only node.
    Guest { host: third, name: "hello" }.await_boot_after(0)?;
    builder.run_ok(&["systemctl", "start", "blixardd"])?;
    await_voters(one, 3)
}

/// A server is removed and rejoins as a new node. The host's stored node directory must follow.
fn new_server_is_discovered(
    binaries: &Binaries,
    [first, second, third]: [&Host; 3],
    host: &Host,
) -> anyhow::Result<()> {
    let before = listed(host)?;
    first.run_ok(&["blixard", "node", "remove", third.name()])?;
    third.shell("systemctl stop blixardd; mv /var/lib/blixard /var/lib/blixard.was")?;
    join(third, binaries, second, Kind::Witness)?;
    await_voters(first, 3)?;
    wait::until("the node directory to list the new server", LIMIT, || {
        let now = listed(host)?;
        let (gone, new) = (before.difference(&now).count(), now.difference(&before).count());
        Ok(if (gone, new) == (1, 1) { Seen::Done(()) } else { Seen::Instead(format!("{before:?} {now:?}")) })
    })?;
    // A voter is listed as soon as the membership change begins. The change takes two entries, and later writes commit
    // after them.
    for _ in 0..2 {
        first.run_ok(&["blixard", "cluster", "token", "create"])?;
    }
    // Leave only the new server and one old one.
    first.run_ok(&["systemctl", "stop", "blixardd"])?;
    host.run_ok(&["systemctl", "restart", "blixardd"])?;
    await_healthy_pair(host)?;
    first.run_ok(&["systemctl", "start", "blixardd"])?;
    await_voters(host, 3)
}

/// Returns the node IDs in a host's node directory.
fn listed(host: &Host) -> anyhow::Result<BTreeSet<String>> {
    let text = host.run_ok(&["cat", "/var/lib/blixard/directory.json"])?;
    let file: Value = serde_json::from_str(&text).context("directory.json")?;
    let nodes = field(field(&file, "directory"), "nodes").as_object().context("no nodes")?;
    Ok(nodes.keys().cloned().collect())
}

fn unreachable_servers_give_one_error(servers: &[Host], host: &Host) -> anyhow::Result<()> {
    for server in servers {
        server.run_ok(&["systemctl", "stop", "blixardd"])?;
    }
    let error = check_unavailable(host, &["blixard", "vm", "list"], "no server responds")?;
    for server in servers {
        expect_text(&error, &format!("{}:7440: ", server.address()))?;
    }
    for server in servers {
        server.run_ok(&["systemctl", "start", "--no-block", "blixardd"])?;
    }
    await_voters(host, 3)
}

/// A removed host's certificate is rejected by every server.
fn removed_host_is_rejected(server: &Host, host: &Host) -> anyhow::Result<()> {
    server.run_ok(&["blixard", "node", "remove", host.name()])?;
    let nodes = server.run_ok(&["blixard", "node", "list"])?;
    ensure!(!nodes.contains(host.name()), "the removed node is still listed: {nodes}");
    host.run_ok(&["systemctl", "restart", "blixardd"])?;
    server.await_logged("Revoked")?;
    host.await_logged("it was removed from the cluster")?;
    host.run(&["blixard", "vm", "list"])?.refused_with("no server responds")
}
