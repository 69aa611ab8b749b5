//! A single node grows into a cluster, as in the manual. Its guest is not restarted, and later survives the node's
//! death.

use anyhow::ensure;

use super::{NO_EXTENSION, Trio, await_healthy, build_everywhere};
use crate::fixture::{self, Fixture};
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, await_voters, bootstrap_config, join};
use crate::scenario::guest::Guest;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let hosts = context.hosts::<3>()?;
    let [first, second, third] = &hosts;
    let fencing = format!("[fencing]\n{NO_EXTENSION}");
    first.install_blixard_with(&binaries, &format!("[node]\nname = \"{}\"\n{fencing}", first.name()))?;
    let trio = Trio::watching(&hosts, &[])?;
    let flake = fixture::prepare(first, Fixture::Guests)?;
    first.run_ok(&["blixard", "deploy", &format!("{flake}#hello")])?;
    let hello = Guest { host: first, name: "hello" };
    hello.await_boot_after(0)?;
    let before = hello.healthy()?;

    first.write("/etc/blixard/blixardd.toml", bootstrap_config(first, Kind::AllRoles) + &fencing, 0o644)?;
    first.run_ok(&["systemctl", "restart", "blixardd"])?;
    first.run_ok(&["blixard", "cluster", "init"])?;
    for other in [second, third] {
        join(other, &binaries, first, Kind::AllRoles)?;
        build_everywhere(other, Fixture::Guests, &["hello"])?;
    }
    await_voters(first, 3)?;

    // No VM is placed on other hosts while one host runs VMs without a lease deadline.
    first.run_ok(&["blixard", "node", "cordon", first.name()])?;
    first.run_ok(&["blixard", "deploy", &format!("{flake}#world")])?;
    ensure!(trio.run_of("world")?.host != first.name(), "world runs on a cordoned host");
    ensure!(hello.healthy()? == before, "the guest was restarted: {before:?}");

    first.kill()?;
    trio.await_elsewhere("hello", first.name())?;
    await_healthy(second, "hello")?;
    trio.check_never_twice()
}
