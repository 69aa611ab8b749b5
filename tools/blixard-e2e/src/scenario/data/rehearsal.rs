//! A rehearsal boots a new generation on a copy of the real data, and leaves the VM alone.

use anyhow::ensure;
use serde_json::json;

use super::data_rollback::BAD_MIGRATION;
use super::{await_tidy, deploy, expect_failure};
use crate::ledger::{self, Ledger};
use crate::scenario::Context;
use crate::scenario::cluster::text;
use crate::scenario::guest::Guest;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.node()?;
    deploy(host, &json!({}))?;
    let (ledger, guest) = (Ledger::on(host), Guest { host, name: "ledger" });
    let (before, address) = (guest.healthy()?, text(&guest.shown()?, "address").to_owned());
    let rehearse = |on_start: &str| {
        anyhow::Ok(format!("deploy --rehearse {}", ledger::write(host, &json!({ "onStart": on_start }))?))
    };
    host.shell(&format!("blixard {} 2>&1 | grep 'nothing to rehearse'", rehearse(":")?))?;

    // This generation is healthy only if it has the real records, and cannot reach the real VM.
    let acked = ledger.next_acked()?;
    let checks = format!("[ $found -ge {acked} ] && ! timeout 3 wget -qO- http://{address}/ || poweroff -f");
    host.shell(&format!("blixard {} | grep 'healthy on a copy'", rehearse(&checks)?))?;
    expect_failure(host, &rehearse(BAD_MIGRATION)?, 8, "bad migration")?;
    // This one does not exit, but misses its health deadline.
    expect_failure(host, &rehearse("echo stuck migration; sleep 3600")?, 8, "stuck migration")?;

    // An interruption ends the rehearsal of a generation that hangs.
    host.shell(&format!(
        "set -m; blixard {} & until blixard operation list | grep -q booting; do sleep 0.2; done; kill -INT $!; ! wait $!",
        rehearse("sleep 3600")?
    ))?;
    host.await_success("blixard operation list | grep cancelled")?;

    host.await_success("! { blixard vm list; blixard volume list; ls /var/lib/blixard/vms/default; ip netns; } | grep rehearsal")?;
    ensure!(guest.healthy()? == before, "a rehearsal changed the VM");
    let acked = ledger.next_acked()?;
    ensure!(ledger::records(host, &ledger.image("second"))? >= acked, "a rehearsal changed the data");
    await_tidy(ledger)
}
