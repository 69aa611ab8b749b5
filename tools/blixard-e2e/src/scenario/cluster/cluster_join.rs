//! A running node joins with `cluster join`, and a revoked token admits no node.

use anyhow::ensure;

use super::{Kind, await_equal_states, bootstrap_config, token};
use crate::expect_text;
use crate::scenario::Context;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let hosts = context.hosts::<2>()?;
    let [first, second] = &hosts;
    for host in &hosts {
        host.install_blixard_with(&binaries, &bootstrap_config(host, Kind::AllRoles))?;
    }
    first.run_ok(&["blixard", "cluster", "init"])?;

    let revoked = token(first, &[])?;
    first.run_ok(&["blixard", "cluster", "token", "revoke", &revoked])?;
    second.run(&["blixard", "cluster", "join", &revoked])?.refused_with("the cluster rejected this node")?;
    second.run_ok(&["blixard", "vm", "list"])?;

    let valid = token(first, &[])?;
    second.run_ok(&["blixard", "cluster", "join", &valid])?;
    await_equal_states(&hosts)?;
    second.run_ok(&["test", "!", "-e", "/var/lib/blixard/join.json"])?;
    ensure!(!second.journal("blixardd")?.contains(&valid), "the token is in the journal");
    expect_text(&first.run_ok(&["blixard", "cluster", "token", "list"])?, second.name())?;

    second.run(&["blixard", "cluster", "join", &valid])?.refused_with("already joined")?;
    second.run_ok(&["systemctl", "restart", "blixardd"])?;
    await_equal_states(&hosts).map(drop)
}
