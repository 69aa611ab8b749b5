//! The largest deployment, which a follower proposes as one compressed log entry. The cluster has no host, so no VM runs.

use anyhow::ensure;

use super::Context;
use super::cluster::{Kind, await_equal_states, bootstrap_config, join};
use crate::runners::{self, Runner};

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let hosts = context.test_cluster(2)?.hosts();
    let [leader, builder] = hosts else { anyhow::bail!("expected two hosts") };
    leader.install_blixard_with(&binaries, &bootstrap_config(leader, Kind::Witness))?;
    leader.run_ok(&["blixard", "cluster", "init"])?;
    join(builder, &binaries, leader, Kind::Builds)?;
    builder.await_success("blixard node list")?;

    let groups = ["a", "b", "c", "d", "e"].map(|name| Runner::sleeper(name).with_spec("replicas = 1000;"));
    let too_many = [groups.as_slice(), &[Runner::sleeper("extra")]].concat();
    let refusal = builder.run(&["blixard", "deploy", runners::write(builder, &too_many)?])?.refused()?;
    ensure!(refusal.contains("5001 VMs") && refusal.contains("the limit is 5000"), "{refusal}");

    builder.run_ok(&["blixard", "deploy", "--no-wait", runners::write(builder, &groups)?])?;
    let listed = leader.run_ok(&["blixard", "vm", "list", "-q"])?.lines().count();
    ensure!(listed == 5000, "the leader lists {listed} VMs");
    await_equal_states(hosts).map(drop)
}
