//! A guest writes and discards at random through 30 backups, and something else happens before most of them.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::{IS_UPLOADING, KILL_DAEMON, await_operation, deploy, disturb, expect_failure};
use crate::host::Host;
use crate::ledger::{self, Ledger};
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, bootstrap_config, join};

const RESTIC: &str =
    "RESTIC_PASSWORD=password runuser -u blixard-backup -- restic --no-cache -r /srv/backups";
const CREATE: &str = "backup create ledger";

fn settings(size_mib: u64) -> Value {
    let repository = json!({ "url": "/srv/backups", "secret": "restic", "uploadKibPerSecond": 50_000, "check": { "schedule": null } });
    json!({
        "sizeMib": size_mib, "onStart": ledger::WITH_SHELL, "spec": { "backup": { "to": "main", "schedule": null } },
        "cluster": { "backupRepositories": { "default": { "main": repository } } },
    })
}

/// The checksum of everything behind the records, as if the volume had its final size.
fn sum(host: &Host, image: &str) -> anyhow::Result<String> {
    host.shell(&format!(
        "cp {image} /root/sum.img; truncate -s 96M /root/sum.img; tail -c 95M /root/sum.img | cksum"
    ))
}

/// The guest's shell derives the places from the round's number.
fn change(ledger: Ledger<'_>, round: u32) -> anyhow::Result<String> {
    ledger.run(&format!(
        "RANDOM={round}; blocks=$(($(blockdev --getsz /dev/vda) / 8 - 1024))
        for n in 1 2 3; do
            dd if=/dev/urandom of=/dev/vda bs=512 seek=$((2048 + RANDOM % blocks * 8 + n)) count=$((RANDOM % 300)) conv=fsync
            blkdiscard -o $((4096 * (256 + RANDOM % blocks))) -l $((4096 * (1 + RANDOM % 200))) /dev/vda
        done"
    ))
}

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [host, other] = &context.hosts()?;
    host.install_blixard_with(&binaries, &bootstrap_config(host, Kind::AllRoles))?;
    let (ledger, flake) = (Ledger::on(host), ledger::write(host, &settings(64))?);
    host.shell(&format!(
        "blixard cluster init; echo password | blixard secret set restic; blixard cluster apply {flake}; blixard deploy {flake}"
    ))?;
    join(other, &binaries, host, Kind::Host)?;
    ledger.fill(40)?;
    let mut expected = BTreeMap::new();
    for round in 1..=30 {
        change(ledger, round)?;
        let method = before_backup(ledger, round)?;
        let acked = ledger.next_acked()?;
        let command = match round {
            8 | 22 => {
                let is_copying = format!("test -e {}/mirrors", ledger.copies());
                let id = disturb(
                    ledger,
                    CREATE,
                    if round == 8 { IS_UPLOADING } else { &is_copying },
                    KILL_DAEMON,
                )?;
                await_operation(host, id).map(|()| format!("operation wait {id}"))?
            }
            _ => CREATE.to_owned(),
        };
        let made = host.json(&command)?;
        host.sync_journal()?;
        let logged = host.shell("journalctl -u blixardd | grep 'backing up a volume.*first' | tail -n 1")?;
        ensure!(
            logged.contains(method) && logged.contains(BASE) == (method == BASE),
            "round {round}: {logged}"
        );
        expected.insert(
            made.get("backup").and_then(Value::as_str).context("no ID")?.to_owned(),
            (sum(host, &ledger.image("first"))?, acked),
        );
    }
    host.shell(&format!("test $(du -sk {}/chain | cut -f1) -lt 512", ledger.copies()))?;
    host.shell("blixard vm stop ledger")?;
    let check = |id: &str, dir: &str| {
        let (wanted, acked) = expected.get(id).with_context(|| format!("backup {id} is unknown"))?;
        ensure!(sum(host, &format!("{dir}/first.img"))? == *wanted, "backup {id} has other data");
        ledger::check_images(host, dir, *acked).map(drop)
    };
    let listed = host.shell("blixard backup list ledger -q")?;
    let ids: Vec<&str> = listed.lines().collect();
    ensure!(ids.len() == 20, "{listed}");
    for id in &ids {
        host.shell(&format!("blixard backup restore ledger {id} --confirm"))?;
        check(id, "/var/lib/blixard/vms/default/ledger")?;
    }
    // The snapshot with this one's base has been pruned.
    let id = ids.get(3).context("no backup")?;
    host.shell(&format!(
        "cd /root; RESTIC_PASSWORD=password restic -r /srv/backups --no-lock restore {id} --target restored
        for file in restored/*.qcow2; do qemu-img check $file; done
        for name in first second; do qemu-img convert -f qcow2 -O raw $(ls -v restored/$name.* | tail -n 1) $name.img; done"
    ))?;
    check(id, "/root")
}

/// How the daemon logs each method.
const BASE: &str = "delta=0 ";
const SCAN: &str = "scans=true";
const TRACKED: &str = "scans=false";

/// Returns the method that the next backup needs.
fn before_backup(ledger: Ledger<'_>, round: u32) -> anyhow::Result<&'static str> {
    let (host, chain) = (ledger.host, format!("{}/chain", ledger.copies()));
    let after = |script: &str, method| host.shell(script).map(|_| method);
    match round {
        1 => Ok(BASE),
        3 | 19 => after("blixard vm restart ledger", SCAN),
        5 => deploy(host, &settings(96)).map(|_| SCAN),
        6 => {
            host.shell("chmod 500 /srv/backups/snapshots")?;
            expect_failure(host, CREATE, 8, "permission denied")?;
            change(ledger, 100).and_then(|_| after("chmod 700 /srv/backups/snapshots", TRACKED))
        }
        11 => after(&format!("{RESTIC} unlock --remove-all; {RESTIC} forget --keep-last 1 --prune"), TRACKED),
        12 => after("blixard snapshot create ledger early", TRACKED),
        14 => after("blixard snapshot restore ledger early --confirm", SCAN),
        16 => after("blixard vm move ledger --to n2; blixard vm move ledger --to n1", BASE),
        20 => ledger.run("blkdiscard -o 8388608 /dev/vda").map(|_| TRACKED),
        24 => after(&format!("{RESTIC} forget latest"), BASE),
        26 => after(&format!("truncate -s 0 {chain}/first.hashes"), BASE),
        28 => {
            // restic then tries to read the placeholders.
            host.shell(&format!("sed -i 's/modifiedMs\": 1/modifiedMs\": 2/' {chain}/backup.json"))?;
            expect_failure(host, CREATE, 8, "was discarded").map(|()| BASE)
        }
        _ => Ok(TRACKED),
    }
}
