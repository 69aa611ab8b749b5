//! A running node joins with `cluster join`, and a revoked token admits no node.

use anyhow::ensure;

use super::{Kind, await_equal_states, bootstrap_config, token};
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
    let error = second.run(&["blixard", "cluster", "join", &revoked])?.refused()?;
    ensure!(error.contains("the cluster rejected this node"), "{error}");
    second.run_ok(&["blixard", "vm", "list"])?;

    let valid = token(first, &[])?;
    second.run_ok(&["blixard", "cluster", "join", &valid])?;
    await_equal_states(&hosts)?;
    second.run_ok(&["test", "!", "-e", "/var/lib/blixard/join.json"])?;
    ensure!(!second.journal("blixardd")?.contains(&valid), "the token is in the journal");
    let tokens = first.run_ok(&["blixard", "cluster", "token", "list"])?;
    ensure!(tokens.contains(second.name()), "the used token does not name its node: {tokens}");

    let error = second.run(&["blixard", "cluster", "join", &valid])?.refused()?;
    ensure!(error.contains("already joined"), "{error}");
    second.run_ok(&["systemctl", "restart", "blixardd"])?;
    await_equal_states(&hosts).map(drop)
}
