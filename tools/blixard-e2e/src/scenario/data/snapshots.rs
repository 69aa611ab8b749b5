//! Snapshots, restores and exports of a running guest, from a node that is not its host.

use anyhow::ensure;
use serde_json::json;

use super::{
    KILL_DAEMON, KILL_MIRROR, STOP_MIRROR, await_operation, await_tidy, deploy, disturb, expect_failure,
    is_copying,
};
use crate::ledger::{self, Ledger};
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, start_cluster};
use crate::scenario::guest::Guest;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let kinds = [Kind::Builds, Kind::Host, Kind::Witness, Kind::Witness];
    let [client, host, ..] = &start_cluster(context, kinds)?;
    deploy(client, &json!({}))?;
    let ledger = Ledger { client, ..Ledger::on(host) };
    let guest = Guest { host, name: "ledger" };
    let pid = guest.main_pid()?;
    let kept = take(ledger, "one")?;
    expect_failure(client, "snapshot create ledger one", 6, "already has a snapshot one")?;
    exports(ledger, kept)?;

    waits_for_late_server(ledger)?;
    ledger.fill(400)?;
    let (create, copying) = (|name| format!("snapshot create ledger {name}"), is_copying(ledger));
    let acked = ledger.next_acked()?;
    await_operation(client, disturb(ledger, &create("daemon"), &copying, KILL_DAEMON)?)?;
    ledger.check_snapshot("daemon", acked)?;
    let id = disturb(ledger, &create("target"), &copying, KILL_MIRROR)?;
    expect_failure(client, &format!("operation wait {id}"), 8, "has failed")?;
    // The stopped target also holds the guest's writes, until the cancellation releases them.
    let id = disturb(ledger, &create("cancelled"), &copying, STOP_MIRROR)?;
    expect_failure(client, "snapshot create ledger", 6, "already has an operation in progress")?;
    client.shell(&format!("blixard operation cancel {id}"))?;
    await_tidy(ledger)?;
    // The first server has led so far.
    let acked = ledger.next_acked()?;
    let id = disturb(ledger, &create("two"), &copying, STOP_MIRROR)?;
    client.shell(&format!("{KILL_DAEMON}; systemctl stop blixardd"))?;
    host.run_ok(&["systemctl", "kill", "--signal=CONT", "blixard-confined-mirror-*"])?;
    await_operation(host, id)?;
    client.run_ok(&["systemctl", "start", "blixardd"])?;
    ledger.check_snapshot("two", acked)?;
    ensure!(guest.main_pid()? == pid, "the guest was restarted");

    let kill = format!("pkill -KILL -g $(ps -o pgid= -p {}) qemu", pid.unwrap_or_default());
    let id = disturb(ledger, &create("qemu"), &copying, &kill)?;
    expect_failure(client, &format!("operation wait {id}"), 8, &format!("snapshot {id} of default/ledger"))?;
    guest.await_boot_after(1)?;
    guest.await_status("healthy")?;
    let names = client.shell("blixard snapshot list -q")?;
    ensure!(names == "one\ndaemon\ntwo\n", "{names}");
    restores(ledger, kept)?;

    client.shell("blixard vm stop ledger && blixard snapshot create ledger stopped")?;
    ledger.check_snapshot("stopped", ledger::records(host, &ledger.image("second"))?)?;
    client.shell("for name in $(blixard snapshot list -q); do blixard snapshot delete ledger $name; done")?;
    host.await_success(&format!("! ls {}/snapshots/*", ledger.copies()))?;
    client
        .shell("blixard audit | grep 'snapshot restore' && blixard events | grep operation-cancelled")
        .map(drop)
}

/// Returns the number of records in the snapshot.
fn take(ledger: Ledger<'_>, name: &str) -> anyhow::Result<u64> {
    let acked = ledger.next_acked()?;
    ledger.client.run_ok(&["blixard", "snapshot", "create", "ledger", name])?;
    ledger.check_snapshot(name, acked)
}

/// Every second NBD server starts after the other's default limit for a handshake.
fn waits_for_late_server(ledger: Ledger<'_>) -> anyhow::Result<()> {
    let file = "/run/systemd/system/blixard-confined-mirror-.service.d/late.conf";
    ledger.host.write(
        file,
        "[Service]\nExecStartPre=/bin/sh -c 'case %N in *[13579]) sleep 13; esac'\n",
        0o644,
    )?;
    ledger.host.shell("systemctl daemon-reload")?;
    take(ledger, "late")?;
    ledger.host.shell(&format!("rm {file}; systemctl daemon-reload"))?;
    ledger.client.shell("blixard snapshot delete ledger late").map(drop)
}

fn exports(ledger: Ledger<'_>, in_snapshot: u64) -> anyhow::Result<()> {
    let (client, acked) = (ledger.client, ledger.next_acked()?);
    client.shell(
        "blixard volume export ledger:first /root/first.img; test $(du -m /root/first.img | cut -f1) -le 2",
    )?;
    client.shell("test $(stat -c %s /root/first.img) = $((512 << 20))")?;
    ensure!(ledger::records(client, "/root/first.img")? >= acked, "the export lacks records");
    expect_failure(client, "volume export ledger:first /root/first.img", 6, "--replace")?;
    // This node forwards the call to the server, which reads the image from this node.
    ledger.host.shell(&format!(
        "blixard volume export ledger:second --snapshot one - | cmp - {}/snapshots/one.*/second.img
        blixard volume export ledger:second --snapshot one /root/second.img
        blixard volume import copy:second /root/second.img",
        ledger.copies()
    ))?;
    let imported = ledger::records(ledger.host, "/var/lib/blixard/vms/default/copy/second.import")?;
    ensure!(imported == in_snapshot, "the imported export has {imported} records, not {in_snapshot}");
    await_tidy(ledger)
}

fn restores(ledger: Ledger<'_>, in_snapshot: u64) -> anyhow::Result<()> {
    let (client, guest) = (ledger.client, Guest { host: ledger.host, name: "ledger" });
    deploy(client, &json!({ "sizeMib": 600 }))?;
    expect_failure(client, "snapshot restore ledger one", 6, "are undone")?;
    let acked = ledger.next_acked()?;
    let restored = client.json("snapshot restore ledger one --confirm")?;
    ensure!(ledger.check_found(0)? == in_snapshot, "the guest has other records than the snapshot");
    ledger.host.shell(&format!("test $(stat -c %s {}) = $((600 << 20))", ledger.image("first")))?;
    let kept = restored.pointer("/operation/keptSnapshot").and_then(|name| name.as_str()).unwrap_or_default();
    let replaced = ledger.check_snapshot(kept, acked)?;

    let boots = guest.boots()?.len();
    let undo = format!("snapshot restore ledger {kept} --confirm");
    await_operation(client, disturb(ledger, &undo, &is_copying(ledger), KILL_DAEMON)?)?;
    guest.await_boot_after(boots)?;
    ensure!(ledger.check_found(acked)? == replaced, "the restore was not undone");
    await_tidy(ledger)
}

pub(crate) fn run_with_reflinks(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.host()?;
    ledger::use_xfs(host)?;
    host.install_blixard(&context.binaries()?)?;
    deploy(host, &json!({ "pause": "0" }))?;
    let ledger = Ledger::on(host);
    ledger.fill(400)?;
    let used =
        || anyhow::Ok(host.shell("df -m --output=used /var/lib/blixard | tail -n 1")?.trim().parse::<u64>()?);
    let before = used()?;
    let counts = ["a", "b", "c", "d", "e"]
        .map(|name| take(ledger, name))
        .into_iter()
        .collect::<anyhow::Result<Vec<_>>>()?;
    ensure!(used()? < before + 100, "five snapshots take {} MiB", used()? - before);
    host.shell(&format!("cmp -i 1M {} {}/snapshots/c.*/first.img", ledger.image("first"), ledger.copies()))?;
    host.shell("blixard snapshot restore ledger b --confirm")?;
    ensure!(Some(&ledger.check_found(0)?) == counts.get(1), "the guest has other records than the snapshot");

    host.shell("fallocate -l $(($(df -m --output=avail /var/lib/blixard | tail -n 1) - 200))M /var/lib/blixard/filler")?;
    let failed = host.run(&["blixard", "snapshot", "create", "ledger"])?.refused()?;
    ensure!(failed.contains("too full") || failed.contains("disk space left"), "{failed}");
    ledger.next_acked()?;
    await_tidy(ledger)
}
