//! `vm scale` without the flake, while clients use the published port.

use anyhow::ensure;

use super::{FIRST, REPLICAS, Rig, await_served};
use crate::scenario::Context;
use crate::tap_guest::Web;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let rig = Rig::start(context)?;
    let (admin, declared) = (rig.builder, Web { replicas: 2, ..FIRST });
    let flake = declared.write(admin)?;
    admin.run_ok(&["blixard", "deploy", flake])?;
    admin.await_success("blixard network check")?;
    admin.run_ok(&["rm", "-r", flake])?;
    let (clients, before) = (rig.clients()?, rig.processes(&REPLICAS[..2])?);
    let serves = |replicas| {
        await_served(&rig.hosts, Web { replicas, ..FIRST })?;
        admin.await_success(&format!("[ $(blixard vm list -q | wc -l) = {replicas} ]")).map(drop)
    };

    // This server is no builder.
    rig.hosts[1].run_ok(&["blixard", "vm", "scale", "web", "4", "--no-wait"])?;
    rig.kill_leader()?;
    rig.await_result(2, "succeeded")?;
    serves(4)?;
    ensure!(before.len() == 2 && rig.processes(&REPLICAS[..2])? == before, "scaling restarted a replica");
    admin.run_ok(&["blixard", "vm", "scale", "web", "1"])?;
    serves(1)?;
    Rig::stop(clients)?;

    admin.run_ok(&["blixard", "vm", "scale", "web", "0"])?;
    admin.await_success("blixard vm list | grep 'scaled to 0'")?;
    ensure!(rig.processes(&REPLICAS)?.is_empty(), "a replica still runs");
    admin.run_ok(&["blixard", "vm", "scale", "web", "3"])?;
    serves(3)?;

    let plan = admin.run_ok(&["blixard", "plan", declared.write(admin)?])?;
    ensure!(plan.contains("was scaled to 3 with `vm scale`, but the flake has `replicas = 2`"), "{plan}");
    admin.run_ok(&["blixard", "deploy", flake])?;
    serves(2)
}
