//! A guest of the guest module on several networks. `checks/fixtures/lans` has the guest and the steps.

use crate::scenario::Context;
use crate::scenario::cluster::{Kind, await_ready, init, join_with};
use crate::steps;

const STEPS: &str = "checks/fixtures/lans";
const LANS: &str = "[host]\nbridge = \"br0\"\n[network]\nlans = { home = \"home\", iot = \"iot\" }\n";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [server, first, second] = &super::hosts_with_flake(context)?;
    init(server, &binaries, Kind::AllRoles, "[ingress]\nenable = true\n")?;
    for host in [first, second] {
        steps::run(host, STEPS, "wire")?;
        join_with(host, &binaries, server, Kind::Host, LANS)?;
        await_ready(server, host)?;
    }
    steps::run(server, STEPS, "start")?;
    steps::run(first, STEPS, "damage")?;
    steps::run(server, STEPS, "isolation")?;
    first.shell("ip link set host0 down")?;
    steps::run(server, STEPS, "failover")
}
