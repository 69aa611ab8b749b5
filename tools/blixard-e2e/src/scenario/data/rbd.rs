//! Volumes in a real Ceph cluster on the first host, which is also the only server. The other two run the VM.

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::{deploy, expect_failure};
use crate::host::Host;
use crate::ledger::{self, Ledger};
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, await_ready_count, bootstrap_config, init, join_with};
use crate::scenario::guest::Guest;
use crate::{expect_text, wait};

const MANUAL: &str = include_str!("../../../../../docs/manual/ceph.md");
const STORAGE_UNIT: &str = "blixard-vm-default-ledger-rbd.service";

fn cluster(context: &mut Context) -> anyhow::Result<[Host; 3]> {
    let binaries = context.binaries()?;
    context.image = context.image.with_ceph()?;
    let hosts = context.hosts::<3>()?;
    let [server, others @ ..] = &hosts;
    let setup =
        MANUAL.lines().filter_map(|line| line.strip_prefix("$ ")).filter(|line| !line.starts_with("blixard"));
    let setup: Vec<&str> = setup.collect();
    server.shell(&format!(
        "address={}\n{}\ncd /root/client\n{}",
        server.address(),
        include_str!("ceph.sh"),
        setup.join("\n")
    ))?;
    init(server, &binaries, Kind::Builds, "")?;
    for host in others {
        for name in ["ceph.conf", "ceph.client.blixard.keyring"] {
            host.copy_in(&server.see(&format!("/root/client/{name}"))?, &format!("/etc/ceph/{name}"), 0o600)?;
        }
        join_with(host, &binaries, server, Kind::Host, "[host.ceph]\n")?;
    }
    await_ready_count(server, 3)?;
    Ok(hosts)
}

/// The ledger on its present host, and on the other one.
fn find<'a>([client, second, third]: &'a [Host; 3], name: &'static str) -> anyhow::Result<[Ledger<'a>; 2]> {
    let shown = Guest { host: client, name }.await_status("healthy")?;
    let is_second = shown.get("node").and_then(Value::as_str) == Some(second.name());
    Ok(if is_second { [second, third] } else { [third, second] }.map(|host| Ledger { client, host, name }))
}

fn await_healthy_on(ledger: Ledger<'_>) -> anyhow::Result<()> {
    let script = format!(
        "blixard vm list | grep -w {} | grep -w {} | grep -w healthy",
        ledger.name,
        ledger.host.name()
    );
    ledger.client.await_success(&script).map(drop)
}

/// Kills the host of a ledger. Returns the seconds until it is healthy on the other, and the records that it finds.
fn fail_over(hosts: &[Host; 3], name: &'static str) -> anyhow::Result<(f64, u64)> {
    let [from, to] = find(hosts, name)?;
    let acked = from.next_acked()?;
    from.host.kill()?;
    let (healthy, elapsed) = wait::timed(|| await_healthy_on(to));
    healthy?;
    let found = to.check_found(if name == "ledger" { acked } else { 0 })?;
    from.host.boot()?;
    await_ready_count(to.client, 3).map(|()| (elapsed.as_secs_f64(), found))
}

/// The seconds of alternating failovers with RBD volumes, and with ephemeral ones.
pub fn time_failovers(context: &mut Context, rounds: u32) -> anyhow::Result<Vec<(f64, f64)>> {
    let hosts = cluster(context)?;
    let [client, ..] = &hosts;
    for (name, kind) in [("ledger", "rbd"), ("stateless", "ephemeral")] {
        deploy(client, &json!({ "name": name, "kind": kind }))?;
        client.shell(&format!("blixard vm stop {name}"))?;
    }
    let time = |name| {
        client.shell(&format!("blixard vm start {name}"))?;
        let (seconds, _) = fail_over(&hosts, name)?;
        client.shell(&format!("blixard vm stop {name}")).map(|_| seconds)
    };
    (0..rounds).map(|_| Ok((time("ledger")?, time("stateless")?))).collect()
}

/// Freezes or thaws the units of a host whose names match a pattern.
fn set_frozen(host: &Host, pattern: &str, is_frozen: bool) -> anyhow::Result<()> {
    let units = format!("find /sys/fs/cgroup -type d -name '{pattern}' ! -name '*.slice'");
    host.shell(&format!(
        "{units} | while read -r unit; do echo {} > \"$unit/cgroup.freeze\" || true; done",
        u8::from(is_frozen)
    ))
    .map(drop)
}

fn survives_frozen_host(hosts: &[Host; 3]) -> anyhow::Result<()> {
    let [from, to] = find(hosts, "ledger")?;
    let write = "timeout 60 qemu-io -f raw -c 'write -P 7 8M 4k' 'nbd+unix:///first?socket=/run/blixard/rbd/default/ledger/nbd.sock' 2>&1";
    let acked = from.next_acked()?;
    set_frozen(from.host, "*.s*", true)?;
    await_healthy_on(to)?;
    to.check_found(acked)?;
    // The old client resumes before anything can kill it.
    set_frozen(from.host, STORAGE_UNIT, false)?;
    expect_text(&from.host.shell(&format!("{write} || true"))?, "write failed")?;
    set_frozen(from.host, "*.s*", false)?;
    Guest { host: from.host, name: "ledger" }.await_no_unit()?;
    to.client.shell("rbd export -p blixard $(rbd ls blixard | grep first) /root/raw.img; cmp -i 8M:0 -n 4k /root/raw.img /dev/zero")?;
    to.next_acked()?;
    await_ready_count(to.client, 3)
}

fn copies(hosts: &[Host; 3]) -> anyhow::Result<()> {
    let [from, to] = find(hosts, "ledger")?;
    let (client, acked) = (from.client, from.next_acked()?);
    client
        .shell("blixard snapshot create ledger one; blixard volume export ledger:second /root/second.img")?;
    let in_snapshot = from.check_snapshot("one", acked)?;
    ensure!(ledger::records(client, "/root/second.img")? >= in_snapshot, "the export lacks records");

    expect_failure(client, "vm move ledger --live", 6, "it has an RBD volume")?;
    let acked = from.next_acked()?;
    let moved = client.json("vm move ledger")?;
    ensure!(moved.pointer("/volumes") == Some(&json!([])), "{moved}");
    to.check_found(acked)?;

    let acked = to.next_acked()?;
    client.shell("blixard backup create ledger; blixard snapshot restore ledger one --confirm")?;
    let [now, _] = find(hosts, "ledger")?;
    ensure!(now.check_found(0)? == in_snapshot, "the guest has other records than the snapshot");
    let kept = client.shell("blixard snapshot list -q | grep before-restore")?;
    from.check_snapshot(kept.trim(), acked)?;
    client.shell("blixard backup restore ledger --confirm")?;
    find(hosts, "ledger")?[0].check_found(acked)?;

    client.shell("blixard vm stop ledger; blixard volume export ledger:first /root/first.img")?;
    ensure!(
        ledger::records(client, "/root/first.img")? >= acked,
        "the export of the stopped VM lacks records"
    );
    Ok(())
}

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let hosts = cluster(context)?;
    let [client, ..] = &hosts;
    let repositories = json!({ "default": { "local": { "url": "/srv/backups", "secret": "restic" } } });
    let mut settings = json!({
        "kind": "rbd", "sizeMib": 64, "pause": "0.02",
        "spec": { "backup": { "to": "local", "schedule": null } }, "cluster": { "backupRepositories": repositories },
    });
    client.shell(&format!(
        "echo test | blixard secret set restic; blixard cluster apply {}",
        ledger::write(client, &settings)?
    ))?;
    deploy(client, &settings)?;
    let [ledger, _] = find(&hosts, "ledger")?;
    let guest = Guest { host: ledger.host, name: "ledger" };
    let pid = guest.main_pid()?.context("the guest does not run")?;
    let as_guest = format!(
        "nsenter --target {pid} --mount setpriv --reuid $(stat -c %u /proc/{pid}) --regid $(stat -c %g /proc/{pid}) --clear-groups"
    );
    ledger.host.shell(&format!(
        "key=$(awk '/key =/ {{ print $3 }}' /etc/ceph/*.keyring); {as_guest} ls /run/blixard-rbd/nbd.sock
        ! {{ {as_guest} grep -rsF \"$key\" /run /etc/ceph; cat /proc/*/cmdline; journalctl; true; }} 2>/dev/null | grep -aF -f <(echo \"$key\") | grep -av grep"
    ))?;

    ledger.host.shell(&format!("systemctl restart blixardd; systemctl kill --signal=KILL {STORAGE_UNIT}"))?;
    ledger.host.await_success("journalctl -u blixardd | grep 'resumed a guest'")?;
    ledger.next_acked()?;
    ensure!(guest.boots()?.len() == 1, "the guest was restarted");

    fail_over(&hosts, "ledger")?;
    survives_frozen_host(&hosts)?;
    copies(&hosts)?;

    // Without the right to blocklist, the VM does not start.
    let capabilities =
        |mon: &str| format!("ceph auth caps client.blixard mon '{mon}' osd 'profile rbd pool=blixard'");
    client.shell(&capabilities("allow r"))?;
    client.shell("blixard vm start ledger --no-wait")?;
    client.await_success("blixard events | grep 'cannot use the RBD image'")?;
    client.shell(&format!("blixard vm stop ledger; {}", capabilities("profile rbd")))?;

    settings.as_object_mut().into_iter().for_each(|keys| drop(keys.insert("sizeMib".to_owned(), json!(96))));
    deploy(client, &settings)?;
    client.shell(
        "blixard vm start ledger; rbd ls -l blixard | grep 'first.*96 MiB'; blixard volume list | grep Ceph",
    )?;
    // The manual's way to change the kind of a volume.
    let [last, _] = find(&hosts, "ledger")?;
    let (acked, node) = (last.next_acked()?, last.host.name());
    client.shell(&format!(
        "blixard vm stop ledger; blixard backup create ledger
        for name in first second; do blixard volume delete ledger:$name --confirm; done
        blixard backup restore ledger --node {node} --confirm; blixard vm start ledger; blixard volume list | grep Ceph"
    ))?;
    find(&hosts, "ledger")?[0].check_found(acked)?;
    client.shell("blixard vm delete ledger --volumes --confirm")?;
    client.await_success("! { rbd ls blixard; rados -p blixard ls | grep blixard_clients; blixard volume list -q; } | grep ledger").map(drop)
}

/// Follows "Recover from the loss of every machine" in docs/manual/volume-backups.md, where Ceph has survived.
pub(crate) fn recovery(context: &mut Context) -> anyhow::Result<()> {
    let hosts = cluster(context)?;
    let [client, ..] = &hosts;
    let settings = json!({ "kind": "rbd", "sizeMib": 16, "pause": "0.5" });
    deploy(client, &settings)?;
    client.shell("blixard cluster backup /root/backup --unencrypted; blixard vm restart ledger")?;
    let [old, new] = find(&hosts, "ledger")?;
    let acked = old.next_acked()?;
    client.shell("systemctl stop blixardd")?;
    old.host.kill()?;

    let host = new.host;
    host.shell("systemctl stop blixardd; rm -r /var/lib/blixard")?;
    host.copy_in(&client.see("/root/backup")?, "/root/backup", 0o600)?;
    host.write(
        "/etc/blixard/blixardd.toml",
        bootstrap_config(host, Kind::AllRoles) + "[host.ceph]\n",
        0o644,
    )?;
    let off = hosts.each_ref().map(|host| format!("--node-off {}", host.name())).join(" ");
    host.shell(&format!("blixardd recover --from /root/backup {off} --confirm; systemctl start blixardd"))?;
    host.run_ok(&["blixard", "deploy", "--take-over", ledger::write(host, &settings)?])?;
    Ledger::on(host).check_found(acked).map(drop)
}
