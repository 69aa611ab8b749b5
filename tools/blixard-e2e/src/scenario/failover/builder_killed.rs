//! The host that built and runs the VMs dies. Only standby copies of their closures remain.

use anyhow::ensure;
use serde_json::Value;

use super::{Trio, await_healthy, figure};
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, start_cluster};
use crate::scenario::guest::{Guest, field};

const VMS: [&str; 2] = ["hello", "world"];

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let hosts = start_cluster(context, [Kind::AllRoles; 3])?;
    let trio = Trio::watching(&hosts, &[])?;
    let [builder, others @ ..] = trio.hosts.as_slice() else { anyhow::bail!("no hosts") };
    deploy_on(builder, others)?;
    for vm in VMS {
        let shown = Guest { host: builder, name: vm }.shown()?;
        ensure!(field(&shown, "node") == builder.name(), "{shown}");
    }
    let begun = trio.watch.now();
    for other in others {
        builder.run_ok(&["blixard", "node", "uncordon", other.name()])?;
    }
    for vm in VMS {
        let has_copy =
            |shown: &Value| field(shown, "closureOn").as_array().is_some_and(|nodes| nodes.len() == 2);
        Guest { host: builder, name: vm }.await_shown("have a standby copy", has_copy)?;
    }
    figure("standby copies exist after a second host became eligible", begun, trio.watch.now());
    let killed = trio.watch.now();
    builder.kill()?;
    for vm in VMS {
        let moved = trio.await_elsewhere(vm, builder.name())?;
        figure("a unit is active on another host after the builder died", killed, moved.from);
        await_healthy(trio.host(&moved.host)?, vm)?;
        let runs = trio.watch.spans().into_iter().filter(|span| span.vm == vm).count();
        ensure!(runs == 2, "{vm} was restarted more than once: {:?}", trio.watch.spans());
    }
    trio.check_never_twice()
}

/// Deploys on a host while the others are cordoned, so that it runs what it builds.
fn deploy_on(builder: &Host, others: &[Host]) -> anyhow::Result<()> {
    for other in others {
        builder.run_ok(&["blixard", "node", "cordon", other.name()])?;
    }
    fixture::deploy(builder, Fixture::Guests)?;
    for vm in VMS {
        await_healthy(builder, vm)?;
        let why = Guest { host: builder, name: vm }.shown()?;
        let why = field(&why, "noStandbyReason").as_str().unwrap_or_default().to_owned();
        ensure!(why.contains("no other node is eligible"), "{vm}: {why}");
    }
    Ok(())
}
