//! `backup`: the size and the CPU time of a delta backup, and what a snapshot costs a guest that keeps writing.
//!
//! One host keeps its volumes on ext4, and another on XFS. docs/dev/benchmarks.md describes the method.

mod cost;

use std::fs::OpenOptions;
use std::io::Read as _;
use std::os::unix::fs::FileExt as _;

use anyhow::Context as _;
use blixard_e2e::Workspace;
use blixard_e2e::host::{Binaries, Host};
use blixard_e2e::ledger::{self, Ledger};
use blixard_e2e::step;
use serde_json::{Value, json};

use super::outcome::{Better, Limit, NO_LIMIT, Ratio, Rounds, alternate};
use super::writes::{Writes, refill, writes_during};
use super::{Bench, Outcome, testbed};

pub(crate) const BENCH: Bench = Bench {
    name: "backup",
    measures: "I/O, space, bytes and CPU time of a delta backup compared with restic alone; a guest's write stalls during a snapshot; the daemon's memory",
    run,
};

const ROUNDS: u32 = 3;
const BLOCK: u64 = 4096;
/// The volume for backups has 1 GiB, with this much data. 1 % of its blocks change in each round.
const DATA_MIB: u64 = 512;
const CHANGED_BLOCKS: u32 = 1310;
const EXTENTS: u64 = 30_000;
const RESTIC: &str = "env RESTIC_PASSWORD=bench restic --cache-dir /srv/cache --repo /srv/peer";

fn run(workspace: &Workspace) -> anyhow::Result<Outcome> {
    let rounds = if testbed::is_smoke() { 1 } else { ROUNDS };
    let binaries = testbed::binaries(workspace)?;
    let test_cluster = testbed::start(workspace, 2)?;
    let (ext4, xfs) = (Ledger::on(test_cluster.host(0)?), Ledger::on(test_cluster.host(1)?));
    let mut outcome = Outcome::new(&testbed::title(BENCH.name), rounds);

    ledger::use_xfs(xfs.host)?;
    install(xfs.host, &binaries)?;
    step::step("snapshots of a fragmented image", || fragmented(xfs, rounds, &mut outcome))?;
    step::step("backups on XFS", || deltas(xfs, "XFS", rounds, &mut outcome))?;
    install(ext4.host, &binaries)?;
    step::step("backups on ext4", || deltas(ext4, "ext4", rounds, &mut outcome))?;
    step::step("the daemon's memory", || memory(ext4.host, &mut outcome))?;
    step::step("snapshots on ext4", || without_reflinks(ext4, rounds, &mut outcome))?;
    step::step("the I/O and space of backups", || cost::measure(ext4, rounds, &mut outcome))?;
    test_cluster.end()?;
    Ok(outcome)
}

fn flake(host: &Host, size_mib: u64) -> anyhow::Result<&'static str> {
    let repositories = json!({ "default": { "local": { "url": "/srv/ours", "secret": "restic" } } });
    let spec = json!({ "backup": { "to": "local", "schedule": null } });
    ledger::write(
        host,
        &json!({ "pause": "0", "sizeMib": size_mib, "spec": spec, "cluster": { "backupRepositories": repositories } }),
    )
}

fn install(host: &Host, binaries: &Binaries) -> anyhow::Result<()> {
    // The volumes are sparse, so they may exceed this machine's free space.
    host.install_single_node(binaries, "[host]\ndisk_mib = 65536\n")?;
    let flake = flake(host, 1025)?;
    host.shell(&format!(
        "echo bench | blixard secret set restic; blixard cluster apply {flake}; blixard deploy {flake}"
    ))
    .map(drop)
}

/// Writes random data to these blocks behind the records.
fn write_blocks(ledger: Ledger<'_>, blocks: impl Iterator<Item = u64>) -> anyhow::Result<()> {
    let image = OpenOptions::new().write(true).open(ledger.host.see(&ledger.image("first"))?)?;
    let (mut random, mut data) = (std::fs::File::open("/dev/urandom")?, vec![0; usize::try_from(BLOCK)?]);
    for block in blocks {
        random.read_exact(&mut data)?;
        image.write_all_at(&data, (1 << 20) + block * BLOCK)?;
    }
    Ok(image.sync_all()?)
}

/// The CPU seconds of everything on the host while a command runs, and its output. Only a unit is in the host's cgroup.
fn cpu_seconds(host: &Host, script: &str) -> anyhow::Result<(f64, Value)> {
    let used = "$(awk '/^usage_usec/ { print $2 }' /sys/fs/cgroup/cpu.stat)";
    let output = host.shell(&format!(
        "before={used}; systemd-run --quiet --wait --pipe {script} > /tmp/output; echo $(({used} - before)); cat /tmp/output"
    ))?;
    let (micros, output) = output.split_once('\n').context("no CPU time")?;
    Ok((micros.parse::<f64>()? / 1e6, serde_json::from_str(output)?))
}

fn deltas(ledger: Ledger<'_>, file_system: &str, rounds: u32, outcome: &mut Outcome) -> anyhow::Result<()> {
    let (host, image) = (ledger.host, ledger.image("first"));
    // A running guest's CPU time would count too.
    host.run_ok(&["blixard", "vm", "stop", "ledger"])?;
    refill(ledger, DATA_MIB)?;
    let measure = |script: &str, key: &str| {
        let (seconds, output) = cpu_seconds(host, script)?;
        anyhow::Ok((seconds, output.get(key).and_then(Value::as_f64).context("no size")?))
    };
    let ours = || measure("blixard backup create ledger --json", "addedBytes");
    let peer = || measure(&format!("{RESTIC} backup --json --quiet {image}"), "data_added_packed");
    host.shell(&format!("{RESTIC} init"))?;
    ours().and(peer())?;
    let (mut cpu, mut bytes) = (Vec::new(), Vec::new());
    for round in 0..rounds {
        write_blocks(
            ledger,
            (0..u64::from(CHANGED_BLOCKS))
                .map(|index| index * 100 + (index * 37 + u64::from(round) * 11) % 100),
        )?;
        let first = (round % 2 == 1).then(peer).transpose()?;
        let (ours, peer) = (ours()?, first.map_or_else(peer, Ok)?);
        cpu.push((ours.0, peer.0));
        bytes.push((ours.1 / 1e6, peer.1 / 1e6));
    }
    step::say(&format!("CPU seconds: {cpu:.2?}; MB: {bytes:.2?}"));
    let changed = f64::from(CHANGED_BLOCKS) * 4096.0 / 1e6;
    for (name, side, must, goal) in [("uploaded", 0, 1.3, 1.05), ("restic alone", 1, NO_LIMIT, NO_LIMIT)] {
        let pairs = bytes.iter().map(|pair| (if side == 0 { pair.0 } else { pair.1 }, changed)).collect();
        outcome.add_rounds(&format!("{name} / changed, {file_system}"), "MB", pairs, Ratio { must, goal });
    }
    outcome.add_rounds(
        &format!("CPU / restic alone, {file_system}"),
        "s",
        cpu,
        Ratio { must: 0.3, goal: 0.1 },
    );
    Ok(())
}

fn snapshot(ledger: Ledger<'_>) -> anyhow::Result<Writes> {
    let acked = ledger.next_acked()?;
    let writes = writes_during(&[ledger.host], "blixard snapshot create ledger bench")?;
    ledger.check_snapshot("bench", acked)?;
    ledger.host.shell("blixard snapshot delete ledger bench; sync; sleep 2").map(|_| writes)
}

fn gaps(pairs: &[(Writes, Writes)]) -> Vec<(f64, f64)> {
    step::say(&format!("{pairs:.1?}"));
    pairs.iter().map(|(ours, peer)| (ours.longest_gap_ms, peer.longest_gap_ms)).collect()
}

fn fragmented(ledger: Ledger<'_>, rounds: u32, outcome: &mut Outcome) -> anyhow::Result<()> {
    write_blocks(ledger, (0..EXTENTS).map(|index| index * 2))?;
    let reflink = || {
        let writes = writes_during(
            &[ledger.host],
            &format!("cp --reflink=always {} /var/lib/blixard/clone", ledger.image("first")),
        )?;
        ledger.host.shell("rm /var/lib/blixard/clone; sync; sleep 2").map(|_| writes)
    };
    let pairs = gaps(&alternate(rounds, || snapshot(ledger), reflink)?);
    outcome.add_rounds("stall / one reflink, fragmented", "ms", pairs, Ratio { must: 0.2, goal: 0.05 });
    Ok(())
}

fn without_reflinks(ledger: Ledger<'_>, rounds: u32, outcome: &mut Outcome) -> anyhow::Result<()> {
    ledger.host.run_ok(&["blixard", "vm", "start", "ledger"])?;
    let mut rates = Vec::new();
    let large = || {
        refill(ledger, 1024)?;
        let (idle, during) = (writes_during(&[ledger.host], "sleep 5")?, snapshot(ledger)?);
        rates.push((during.per_second, idle.per_second));
        Ok(during)
    };
    let pairs = gaps(&alternate(rounds, large, || refill(ledger, 64).and_then(|()| snapshot(ledger)))?);
    step::say(&format!("writes per second: {rates:.1?}"));
    outcome.add_rounds("stall, 1 GiB / 64 MiB on ext4", "ms", pairs, Ratio { must: 2.0, goal: 1.2 });
    outcome.add_figures(
        &Rounds { metric: "writes in a copy / idle", unit: "/s", pairs: rates, must: 0.5, goal: 0.8 },
        Better::Higher,
    );
    Ok(())
}

/// The growth of the daemon's peak over a snapshot, a backup and an export.
fn memory(host: &Host, outcome: &mut Outcome) -> anyhow::Result<()> {
    for (size_mib, metric) in
        [(1025, "daemon's added memory, 1 GiB"), (10_240, "daemon's added memory, 10 GiB")]
    {
        let kibibytes = host.shell(&format!(
            "blixard deploy {} >&2; blixard vm start ledger >&2; blixard vm stop ledger >&2
            systemctl restart blixardd; sleep 3
            proc=/proc/$(systemctl show --value -p MainPID blixardd); field() {{ awk \"/^$1/ {{ print \\$2 }}\" $proc/status; }}
            echo 5 > $proc/clear_refs; before=$(field VmRSS)
            {{ blixard snapshot create ledger bench; blixard backup create ledger; blixard volume export ledger:first /root/export.img; }} >&2
            echo $(($(field VmHWM) - before)); rm /root/export.img; blixard snapshot delete ledger bench >&2",
            flake(host, size_mib)?
        ))?;
        outcome.add_aim(
            &Limit { metric, unit: "MiB", ours: kibibytes.trim().parse::<f64>()? / 1024.0, must: 32.0 },
            16.0,
            Better::Lower,
        );
    }
    Ok(())
}
