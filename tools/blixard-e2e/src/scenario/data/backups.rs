//! Backups with real restic to a directory, to S3 and over SFTP.

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::servers::{self, BUCKETS, S3_LOGIN};
use super::{IS_UPLOADING, KILL_DAEMON, await_operation, await_tidy, deploy, disturb, expect_failure};
use crate::host::Host;
use crate::ledger::{self, Ledger};
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, bootstrap_config, join};
use crate::scenario::guest::Guest;

const PASSWORD: &str = "correct-horse-battery";
const FILL: &str = "dd if=/dev/urandom of=/dev/vda bs=1M seek=1 count=60 oflag=direct";
const DIRECTORY: &str = "/srv/backups/ledger";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [host, other, store] = &context.hosts()?;
    host.install_blixard_with(&binaries, &bootstrap_config(host, Kind::AllRoles))?;
    host.shell("blixard cluster init; mkdir /srv/backups; mount -t tmpfs -o size=100M tmpfs /srv/backups")?;
    let ((sftp, key), s3) = (servers::sftp(store)?, servers::s3(store)?);
    let repositories = json!({ "local": { "url": DIRECTORY, "secret": "restic", "check": { "parts": 1 } }, "offsite": s3("ledger"), "remote": sftp });
    let settings = |backup: Value| json!({ "cluster": { "backupRepositories": { "default": repositories } }, "spec": { "backup": backup }, "onStart": ledger::WITH_SHELL });
    let flake =
        ledger::write(host, &settings(json!({ "to": "local", "schedule": null, "keep": { "last": 2 } })))?;
    expect_failure(host, &format!("deploy {flake}"), 6, "has no backup repository local")?;
    host.run_ok(&["blixard", "cluster", "apply", flake])?;
    for (name, value) in [("restic", PASSWORD), ("s3", S3_LOGIN), ("ssh", &key.replace('\n', "\r\n"))] {
        host.shell(&format!("printf %s '{value}' | blixard secret set {name}"))?;
    }
    host.run_ok(&["blixard", "deploy", flake])?;
    let (ledger, guest) = (Ledger::on(host), Guest { host, name: "ledger" });
    let pid = guest.main_pid()?;
    ledger.fill(60)?;
    in_directory(ledger)?;
    host.shell("blixard backup create ledger --repository remote; blixard backup list ledger --repository remote -q | grep .")?;

    deploy(
        host,
        &settings(
            json!({ "to": "offsite", "schedule": { "cron": "* * * * *" }, "verify": { "cron": "* * * * *" } }),
        ),
    )?;
    host.await_success("blixard backup list | grep 'offsite.*current'")?;
    host.await_success("blixard backup list --json | grep 'verifiedAtMs.: [0-9]'")?;
    host.shell("blixard backup list ledger --json | grep 'verifiedAtMs.: [0-9]'")?;
    let without = ledger::write(host, &settings(Value::Null))?;
    host.shell(&format!("blixard plan {without} 2>&1 | grep 'is no longer backed up'"))?;
    deploy(host, &settings(json!({ "to": "offsite", "schedule": null })))?;
    host.await_success("! blixard operation list --json | grep '\"running\"'")?;
    ensure!(guest.main_pid()? == pid, "a backup or a change of its settings restarted the guest");
    join(other, &binaries, host, Kind::Host)?;
    in_s3(ledger, other, store)?;
    host.shell(&format!(
        "! {{ journalctl; blixard events; blixard audit; }} | grep -e {PASSWORD} -e s3-key-of"
    ))
    .map(drop)
}

/// Returns the ID of the backup, the bytes that it has added, and how many records were acknowledged before it.
fn back_up(ledger: Ledger<'_>) -> anyhow::Result<(String, u64, u64)> {
    let acked = ledger.next_acked()?;
    let made = ledger.client.json("backup create ledger")?;
    ensure!(made.get("warning") == Some(&Value::Null), "{made}");
    let id = made.get("backup").and_then(Value::as_str).context("no ID")?;
    Ok((id.to_owned(), made.get("addedBytes").and_then(Value::as_u64).context("no size")?, acked))
}

fn in_directory(ledger: Ledger<'_>) -> anyhow::Result<()> {
    let host = ledger.host;
    let (_, base_bytes, _) = back_up(ledger)?;
    let (second, ..) = back_up(ledger)?;
    let (third, delta_bytes, acked) = back_up(ledger)?;
    ensure!(
        base_bytes > 60 << 20 && delta_bytes < 1 << 20,
        "the backups added {base_bytes} and {delta_bytes} bytes"
    );
    host.await_success(&format!("test \"$(blixard backup list ledger -q | xargs)\" = '{second} {third}'"))?;
    host.shell("blixard backup check ledger")?;

    // As in the manual, without Blixard.
    host.shell(&format!(
        "cd /root; export RESTIC_PASSWORD={PASSWORD}
        restic -r {DIRECTORY} restore latest --no-lock --host default/ledger --sparse --target restored
        for name in first second; do qemu-img convert -O raw $(ls -v restored/$name.* | tail -n 1) $name.img; done
        cmp -i 1M first.img {}",
        ledger.image("first")
    ))?;
    ledger::check_images(host, "/root", acked)?;

    future_backup_displaces_nothing(ledger, &third)?;

    host.shell("echo wrong | blixard secret set restic")?;
    expect_failure(host, "backup create ledger", 8, "does not open the repository")?;
    host.shell("blixard status | grep 'has a failed backup'; blixard backup list | grep failed")?;
    host.shell(&format!("echo {PASSWORD} | blixard secret set restic"))?;
    host.shell(&format!("mv {DIRECTORY} {DIRECTORY}.away"))?;
    expect_failure(host, "backup create ledger", 8, "has no repository")?;
    host.shell(&format!("mv {DIRECTORY}.away {DIRECTORY}"))?;
    ledger.run(FILL)?;
    expect_failure(host, "backup create ledger", 8, "is full")?;
    host.shell("blixard backup verify ledger | grep 'is healthy on it'")?;

    let pack = format!(
        "$(ls -S {DIRECTORY}/data/*/* | xargs ls -tr | xargs du -k | awk '$1 > 8000 {{ print $2; exit }}')"
    );
    host.shell(&format!("dd if=/dev/zero of={pack} bs=1k seek=4000 count=1 conv=notrunc status=none"))?;
    expect_failure(host, "backup restore ledger --confirm", 8, "the backup is damaged")?;
    expect_failure(host, "backup check ledger", 8, "is damaged")?;
    host.shell("blixard status | grep 'repository default/local has failed its check'")?;
    ledger.next_acked()?;
    await_tidy(ledger)
}

/// The repository keeps the last two backups, of which `newest` is one.
fn future_backup_displaces_nothing(ledger: Ledger<'_>, newest: &str) -> anyhow::Result<()> {
    let host = ledger.host;
    host.shell(&format!(
        "RESTIC_PASSWORD={PASSWORD} restic -r {DIRECTORY} --retry-lock 1m rewrite --new-time '2100-01-01 00:00:00' {newest}"
    ))?;
    let future = host.shell("blixard backup list ledger -q | sed -n 1p")?;
    let future = future.trim();
    let (next, ..) = back_up(ledger)?;
    host.await_success(&format!(
        "test \"$(blixard backup list ledger -q | xargs)\" = '{future} {newest} {next}'"
    ))?;
    host.shell(&format!("blixard backup restore ledger --dry-run | grep {next:.8}"))?;
    host.shell(&format!("blixard backup delete ledger {future} --confirm")).map(drop)
}

fn in_s3(ledger: Ledger<'_>, other: &Host, store: &Host) -> anyhow::Result<()> {
    let host = ledger.host;
    let id = disturb(ledger, "backup create ledger", IS_UPLOADING, "pkill -KILL -x restic")?;
    expect_failure(host, &format!("operation wait {id}"), 8, "restic failed")?;
    ledger.run(FILL)?;
    let acked = ledger.next_acked()?;
    await_operation(host, disturb(ledger, "backup create ledger", IS_UPLOADING, KILL_DAEMON)?)?;
    let sum = |host: &Host, image: &str| {
        host.shell(&format!("dd if={image} bs=1M skip=1 count=64 status=none | cksum"))
    };
    let filled = sum(host, &ledger.image("first"))?;

    store.run_ok(&["systemctl", "stop", "s3"])?;
    expect_failure(host, "backup list ledger", 6, "connection refused")?;
    store.shell(&format!("systemctl start s3; ls {BUCKETS}/ledger/config"))?;
    host.await_success("blixard backup list ledger")?;

    host.shell(&format!("blixard backup restore ledger --as copy --node {} --confirm", other.name()))?;
    let copy = Ledger { host: other, name: "copy", ..ledger };
    let records = ledger::check_images(other, "/var/lib/blixard/vms/default/copy", acked)?;
    ensure!(sum(other, &copy.image("first"))? == filled, "the restored data differs");

    host.shell(&format!("blixard backup restore ledger --node {} --confirm", other.name()))?;
    ensure!(
        Ledger { host: other, ..ledger }.check_found(acked)? == records,
        "the guest has other records than the backup"
    );
    host.shell(&format!("blixard volume list | grep 'ledger:first.*{}.*abandoned'", host.name()))?;
    host.await_success(&format!("! ls {}/chain", ledger.copies()))?;

    other.kill()?;
    host.await_success(&format!("blixard node list | grep '^{}.*lost'", other.name()))?;
    expect_failure(host, "backup restore ledger --confirm", 6, "may still be running")?;
    host.shell(&format!(
        "blixard node lost {} --confirm; blixard backup restore ledger --confirm",
        other.name()
    ))?;
    ensure!(ledger.check_found(acked)? == records, "the guest has other records after the loss of its host");
    Ok(())
}
