//! The largest deployment, which a follower proposes as one compressed log entry. The cluster has no host, so no VM runs.

use anyhow::ensure;

use super::Context;
use super::cluster::{Kind, await_equal_states, start_cluster};
use crate::runners::{self, Runner};

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let hosts = start_cluster(context, [Kind::Witness, Kind::Builds])?;
    let [leader, builder] = &hosts;

    builder.await_success("blixard node list")?;

    let groups = ["a", "b", "c", "d", "e"].map(|name| Runner::sleeper(name).with_spec("replicas = 1000;"));
    let too_many = [groups.as_slice(), &[Runner::sleeper("extra")]].concat();
    let refusal = builder.run(&["blixard", "deploy", runners::write(builder, &too_many)?])?.refused()?;
    ensure!(refusal.contains("5001 VMs") && refusal.contains("the limit is 5000"), "{refusal}");

    builder.run_ok(&["blixard", "deploy", "--no-wait", runners::write(builder, &groups)?])?;
    let listed = leader.run_ok(&["blixard", "vm", "list", "-q"])?.lines().count();
    ensure!(listed == 5000, "the leader lists {listed} VMs");
    await_equal_states(&hosts).map(drop)
}
