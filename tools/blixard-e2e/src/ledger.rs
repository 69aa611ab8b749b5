//! The guest of `checks/fixtures/ledger`, which appends numbered, synced records to two volumes, and the checks of a copy.

use std::fs::File;
use std::io::Read as _;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::wait::{self, Seen};

const FLAKE: &str = "/root/fixtures/ledger";
/// The records are in the first mebibyte of each volume. The guest never reads the rest.
const RECORDS_BYTES: u64 = 1 << 20;

/// A value of the setting `onStart`, with which the guest accepts [`Ledger::run`].
pub const WITH_SHELL: &str = r"mkdir -p /shell/cgi-bin; printf '#!/bin/sh\necho\nsh -ec \042$(cat)\042 2>&1 && echo ok\n' >/shell/cgi-bin/run
chmod +x /shell/cgi-bin/run; httpd -p 81 -h /shell";

/// Writes the flake with these settings, and returns its path.
pub fn write(host: &Host, settings: &Value) -> anyhow::Result<&'static str> {
    if !host.see(FLAKE)?.exists() {
        fixture::prepare(host, Fixture::Ledger)?;
    }
    host.write(&format!("{FLAKE}/settings.json"), settings.to_string(), 0o644).map(|()| FLAKE)
}

/// Puts a host's state directory on a new XFS file system, which has reflinks. Call it before Blixard is installed.
pub fn use_xfs(host: &Host) -> anyhow::Result<()> {
    // The loop device is released when the host ends.
    host.shell(
        "mknod /dev/loop-control c 10 237; for n in $(seq 0 31); do mknod /dev/loop$n b 7 $n; done
        truncate -s 32G /root/xfs.img; mkfs.xfs -q /root/xfs.img
        mkdir -p /var/lib/blixard; mount -o loop /root/xfs.img /var/lib/blixard",
    )
    .map(drop)
}

/// The number of records in a raw image. Fails unless they count up from 1.
pub fn records(host: &Host, image: &str) -> anyhow::Result<u64> {
    let mut text = String::new();
    File::open(host.see(image)?)
        .with_context(|| format!("cannot open {image}"))?
        .take(RECORDS_BYTES)
        .read_to_string(&mut text)?;
    let mut count = 0;
    for line in text.trim_end_matches('\0').lines() {
        count += 1;
        ensure!(line == format!("{count:031}"), "record {count} of {image} is {line:.64?}");
    }
    Ok(count)
}

/// Checks that the counts of the two volumes are from one instant, at which `acked` records had been acknowledged.
pub fn check_instant([first, second]: [u64; 2], acked: u64) -> anyhow::Result<u64> {
    ensure!(first == second || first == second + 1, "the volumes have {first} and {second} records");
    ensure!(second >= acked, "the volumes have {second} records, but {acked} were acknowledged");
    Ok(second)
}

/// Checks the images of both volumes in a directory with [`check_instant`].
pub fn check_images(host: &Host, dir: &str, acked: u64) -> anyhow::Result<u64> {
    let count = |volume| records(host, &format!("{dir}/{volume}.img"));
    check_instant([count("first")?, count("second")?], acked)
}

/// A deployed ledger in the tenant `default`.
#[derive(Debug, Clone, Copy)]
pub struct Ledger<'a> {
    /// Where commands run.
    pub client: &'a Host,
    /// Where the guest runs.
    pub host: &'a Host,
    pub name: &'a str,
}

impl<'a> Ledger<'a> {
    pub const fn on(host: &'a Host) -> Self {
        Self { client: host, host, name: "ledger" }
    }

    /// The path of a volume's image.
    pub fn image(self, volume: &str) -> String {
        format!("/var/lib/blixard/vms/default/{}/{volume}.img", self.name)
    }

    /// The directory of the VM's snapshots and working files.
    pub fn copies(self) -> String {
        format!("/var/lib/blixard/copies/default/{}", self.name)
    }

    /// Writes random data behind the records of the first volume, so that a copy takes time. This bypasses the hypervisor,
    /// so only a scan finds it.
    pub fn fill(self, mebibytes: u64) -> anyhow::Result<()> {
        let image = self.image("first");
        let script = format!(
            "dd if=/dev/urandom of={image} bs=1M seek=1 count={mebibytes} conv=notrunc,fsync status=none"
        );
        self.host.shell(&script).map(drop)
    }

    /// Runs a script in a guest that was started [`WITH_SHELL`], and returns its output.
    pub fn run(self, script: &str) -> anyhow::Result<String> {
        let vm = self.client.json(&format!("vm show {}", self.name))?;
        let address = vm
            .get("address")
            .or(vm.pointer("/network/address"))
            .and_then(Value::as_str)
            .context("the VM has no address")?;
        let url = format!("http://{address}:81/cgi-bin/run");
        let output =
            self.host.run_ok(&["curl", "-fsS", "--max-time", "200", "--data-binary", script, &url])?;
        output
            .strip_suffix("ok\n")
            .map(str::to_owned)
            .with_context(|| format!("`{script}` has failed in the guest:\n{output}"))
    }

    /// The words after `first` in the last console line that begins with it.
    fn last_line(self, first: &str) -> anyhow::Result<Vec<u64>> {
        self.host.sync_journal()?;
        let line = self.client.await_success(&format!(
            "blixard logs {} | grep -aoE '{first}( [0-9]+)+' | tail -n 1",
            self.name
        ))?;
        line.split_whitespace().skip(1).map(|number| Ok(number.parse()?)).collect()
    }

    /// Waits for a new record, and returns its number.
    pub fn next_acked(self) -> anyhow::Result<u64> {
        self.next_number("acked")
    }

    /// Waits for a new console line with this word and a number, and returns the number.
    pub fn next_number(self, word: &str) -> anyhow::Result<u64> {
        let last =
            || self.last_line(word)?.pop().with_context(|| format!("the guest has not printed `{word}`"));
        let before = last()?;
        wait::until("a new record", std::time::Duration::from_mins(2), || {
            let now = last()?;
            Ok(if now == before { Seen::Instead(now.to_string()) } else { Seen::Done(now) })
        })
    }

    /// Checks what the guest found at its last boot, and returns the number of records.
    pub fn check_found(self, acked: u64) -> anyhow::Result<u64> {
        let found = self.last_line("found")?;
        check_instant(found.as_slice().try_into()?, acked)
    }

    /// Checks a snapshot's images, and returns the number of records.
    pub fn check_snapshot(self, name: &str, acked: u64) -> anyhow::Result<u64> {
        let dir = self.host.shell(&format!("ls -d {}/snapshots/{name}.*", self.copies()))?;
        check_images(self.host, dir.trim(), acked)
    }
}
