//! Shares that hold state, and images at absolute paths. `checks/fixtures/share-data` has the guests and the steps.

use super::{add_host, await_ready, start_server};
use crate::fixture::{self, Fixture};
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, bootstrap_config, config, token};
use crate::steps;

const STEPS: &str = "checks/fixtures/share-data";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [first, second] = context.test_cluster(2)?.hosts() else { anyhow::bail!("expected two hosts") };
    first.install_blixard_with(&binaries, &bootstrap_config(first, Kind::AllRoles))?;
    first.shell("blixard cluster init")?;
    second.write("/etc/blixard/join", token(first, &["--role", "host"])?, 0o600)?;
    second.install_blixard_with(&binaries, &config(second, Kind::Host))?;
    await_ready(first, second)?;
    fixture::prepare(first, Fixture::Volumes)?;
    steps::run(second, STEPS, "spare_host")?;
    steps::run(first, STEPS, "on_btrfs")
}

pub(crate) fn on_zfs(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    context.image = context.image.with_zfs()?;
    let [server, emulator] = context.test_cluster(2)?.hosts() else { anyhow::bail!("expected two hosts") };
    start_server(server, &binaries, Kind::AllRoles)?;
    let machine = add_host(server, emulator, &binaries, "")?;
    machine.power_on("")?;
    machine.await_success("true")?;
    fixture::prepare(server, Fixture::Volumes)?;
    machine.explain(steps::run(server, STEPS, "on_zfs"))
}
