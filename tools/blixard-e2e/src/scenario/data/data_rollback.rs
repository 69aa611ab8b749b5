//! An update that damages its data and never becomes healthy is reverted together with that data.

use anyhow::ensure;
use serde_json::{Value, json};

use super::{KILL_DAEMON, await_tidy, deploy, expect_failure, is_copying};
use crate::ledger::{self, Ledger};
use crate::scenario::Context;
use crate::scenario::guest::Guest;

/// A migration that overwrites the first records of both volumes, and then crashes.
pub(super) const BAD_MIGRATION: &str = "for disk in vda vdb; do yes migrated | dd of=/dev/$disk bs=4k count=1 conv=fsync; done; echo 'bad migration'; sleep 1; poweroff -f";

fn settings(version: &str, on_start: &str) -> Value {
    json!({ "version": version, "onStart": on_start, "spec": { "update": { "rollbackData": true } } })
}

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.node()?;
    deploy(host, &settings("1", ":"))?;
    let (ledger, guest) = (Ledger::on(host), Guest { host, name: "ledger" });
    ledger.fill(200)?;
    let acked = ledger.next_acked()?;

    let flake = ledger::write(host, &settings("2", BAD_MIGRATION))?;
    host.shell(&format!("blixard deploy --no-wait {flake}"))?;
    host.shell(&format!(
        "timeout 120 sh -c 'until {}; do sleep 0.005; done' 2>/dev/null; {KILL_DAEMON}",
        is_copying(ledger)
    ))?;
    host.await_success("blixard snapshot list | grep failed-update")?;
    ensure!(guest.healthy()?.generation == 1, "the code was not reverted");
    let names = host.shell("blixard snapshot list -q")?;
    let [before, failed] = names.lines().collect::<Vec<_>>()[..] else {
        anyhow::bail!("unexpected snapshots: {names}")
    };
    let records = ledger.check_snapshot(before, acked)?;
    ensure!(ledger.check_found(acked)? == records, "the data was not reverted");
    host.shell(&format!("head -n 1 {}/snapshots/{failed}.*/second.img | grep -x migrated", ledger.copies()))?;

    let acked = ledger.next_acked()?;
    deploy(host, &settings("3", ":"))?;
    let records = ledger.check_found(acked)?;
    let written = ledger.next_acked()?;
    expect_failure(host, "vm rollback ledger --with-data", 6, "are undone")?;
    ensure!(guest.healthy()?.generation == 3, "the preview changed the VM");
    let undone = host.json("vm rollback ledger --with-data --confirm")?;
    ensure!(guest.healthy()?.generation == 1 && ledger.check_found(acked)? == records, "{undone}");
    ledger.check_snapshot(
        undone.pointer("/operation/keptSnapshot").and_then(Value::as_str).unwrap_or_default(),
        written,
    )?;
    await_tidy(ledger)
}
