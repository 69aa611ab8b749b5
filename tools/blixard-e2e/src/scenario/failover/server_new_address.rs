//! One of three servers misses a change, and returns at another address.

use super::super::cluster::{Kind, bootstrap_config, join};
use crate::scenario::Context;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let hosts = context.test_cluster(3)?.hosts().to_vec();
    let [first, second, moved] = hosts.as_slice() else { anyhow::bail!("expected three hosts") };
    first.install_blixard_with(&binaries, &bootstrap_config(first, Kind::AllRoles))?;
    first.run_ok(&["blixard", "cluster", "init"])?;
    for host in [second, moved] {
        join(host, &binaries, first, Kind::AllRoles)?;
    }
    first.await_success("blixard status | grep 'Voters: *n1, n2, n3'")?;
    let change = |key: &str| {
        moved.shell(&format!(
            "sed -i '/^{key} /s/:7440/:7450/' /etc/blixard/blixardd.toml; systemctl restart blixardd"
        ))
    };

    // Its heartbeats still arrive.
    change("listen")?;
    for host in [first, second] {
        host.await_success("blixard status | grep 'n3 runs, but receives no log'")?;
    }
    first.shell("blixard node cordon n2")?;
    change("advertise")?;
    moved.await_success("blixard node list | grep 'n2.*cordoned'")?;
    first.await_success("blixard status >/tmp/status && ! grep critical /tmp/status")?;

    first.shell("systemctl stop blixardd")?;
    moved.await_success("blixard node uncordon n2").map(drop)
}
