//! A single node with running guests grows into a cluster of three, in which every server accepts all requests.

use anyhow::{Context as _, ensure};

use super::{Kind, await_equal_states, await_voters, bootstrap_config, join};
use crate::expect_text;
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::scenario::Context;
use crate::scenario::guest::Guest;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let hosts = context.hosts::<3>()?;
    let [first, second, third] = &hosts;
    first.install_blixard(&binaries)?;
    first.run(&["blixard", "cluster", "init"])?.refused_with("cluster.listen")?;

    fixture::deploy(first, Fixture::Guests)?;
    let [hello, world] = ["hello", "world"].map(|name| Guest { host: first, name });
    hello.await_boot_after(0)?;
    let before = hello.healthy()?;

    first.write("/etc/blixard/blixardd.toml", bootstrap_config(first, Kind::AllRoles), 0o644)?;
    first.run_ok(&["systemctl", "restart", "blixardd"])?;
    let made = first.run_ok(&["blixard", "cluster", "init"])?;
    let again = first.run_ok(&["blixard", "cluster", "init"])?;
    ensure!(made == again, "`cluster init` is not idempotent: {made} {again}");
    join(second, &binaries, first, Kind::Witness)?;
    // The third node joins through the second.
    await_voters(first, 1)?;
    join(third, &binaries, second, Kind::Witness)?;
    await_voters(second, 3)?;
    ensure!(hello.healthy()? == before, "the guest was restarted: {before:?}");

    for host in [second, third] {
        let list = host.run_ok(&["blixard", "vm", "list"])?;
        ensure!(list.contains("hello"), "{} does not list the VMs: {list}", host.name());
        let nodes = host.run_ok(&["blixard", "node", "list"])?;
        ensure!(nodes.matches("ready").count() >= 1 && nodes.contains("n3"), "{nodes}");
        let printed = host.run_ok(&["blixard", "vm", "logs", "hello"])?;
        ensure!(printed.contains("blixard-guest hello"), "no console on {}: {printed}", host.name());
    }
    // Wait for the boot, or the guest would miss the shutdown request.
    world.await_boot_after(0)?;
    third.run_ok(&["blixard", "vm", "stop", "world"]).context("a write to a follower")?;
    expect_text(&second.run_ok(&["blixard", "vm", "show", "world", "-o", "json"])?, "\"stopped\"")?;
    let same = fixture::prepare(third, Fixture::Guests)?;
    third.run_ok(&["blixard", "deploy", &same]).context("a deployment from a server that does not build")?;
    follower_reads_own_writes(third)?;
    await_equal_states(&hosts).map(drop)
}

/// A token is only shown once the queried server has applied it, so this checks read-your-writes on a follower.
fn follower_reads_own_writes(follower: &Host) -> anyhow::Result<()> {
    for round in 0..40 {
        let made = follower.run_ok(&["blixard", "cluster", "token", "create", "--ttl", "10m"]);
        made.with_context(|| format!("token {round}"))?;
    }
    Ok(())
}
