//! Follows "A host was reinstalled" in docs/manual/disks.md.

use serde_json::json;

use super::deploy;
use crate::ledger::Ledger;
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, await_ready, join, start_cluster};

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [client, host] = &start_cluster(context, [Kind::Builds, Kind::Host])?;
    let (ledger, node) = (Ledger { client, host, name: "ledger" }, host.name());
    deploy(client, &json!({ "sizeMib": 16 }))?;
    let acked = ledger.next_acked()?;
    host.shell("systemctl disable blixardd blixard-drain")?;
    host.kill()?;
    client.await_success(&format!("blixard node lost {node} --confirm --force"))?;
    client.shell(&format!(
        "blixard vm stop ledger; blixard volume forget ledger --confirm; blixard node remove {node}"
    ))?;

    host.boot()?;
    host.shell("mv /var/lib/blixard /var/lib/earlier; rm -r /nix/var/nix/gcroots/blixard")?;
    join(host, &binaries, client, Kind::Host)?;
    await_ready(client, host)?;
    host.shell(
        "cd /var/lib/earlier/vms/default/ledger
        for name in first second; do blixard volume import ledger:$name $name.img; done",
    )?;
    client.shell("blixard vm start ledger")?;
    ledger.check_found(acked).map(drop)
}
