//! One of three servers misses a change, and returns at another address.

use crate::scenario::Context;
use crate::scenario::cluster::{Kind, start_cluster};

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let [first, second, moved] = &start_cluster(context, [Kind::AllRoles; 3])?;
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
