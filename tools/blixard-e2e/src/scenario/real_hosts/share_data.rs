//! Shares that hold state, and images at absolute paths. `checks/fixtures/share-data` has the guests and the steps.

use super::{add_host, start_server};
use crate::fixture::{self, Fixture};
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, await_ready, start_cluster};
use crate::steps;

const STEPS: &str = "checks/fixtures/share-data";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let [first, second] = &start_cluster(context, [Kind::AllRoles, Kind::Host])?;

    await_ready(first, second)?;
    fixture::prepare(first, Fixture::Volumes)?;
    steps::run(second, STEPS, "spare_host")?;
    steps::run(first, STEPS, "on_btrfs")
}

pub(crate) fn on_zfs(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    context.image = context.image.with_zfs()?;
    let [server, emulator] = &context.hosts()?;
    start_server(server, &binaries, Kind::AllRoles)?;
    let machine = add_host(server, emulator, &binaries, "")?;
    machine.power_on("")?;
    machine.await_success("true")?;
    fixture::prepare(server, Fixture::Volumes)?;
    machine.explain(steps::run(server, STEPS, "on_zfs"))
}
