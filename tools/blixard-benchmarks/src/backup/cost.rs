//! The I/O and the space that a running guest's backups and their restore need.

use blixard_e2e::ledger::{self, Ledger};
use serde_json::json;

use super::{BLOCK, CHANGED_BLOCKS, DATA_MIB};
use crate::Outcome;
use crate::outcome::{Better, Rounds};

const DATA: f64 = 512.0;
const CONTIGUOUS: u64 = 1;
const SCATTERED: u64 = 100;

fn mebibytes(ledger: Ledger<'_>, script: &str) -> anyhow::Result<f64> {
    Ok(ledger.host.shell(script)?.trim().parse::<f64>()? / f64::from(1 << 20))
}

/// A guest that writes nothing by itself, and has one backup.
fn deploy(ledger: Ledger<'_>, size_mib: u64, data_mib: u64) -> anyhow::Result<()> {
    let spec = json!({ "backup": { "to": "local", "schedule": null } });
    let flake = ledger::write(
        ledger.host,
        &json!({ "name": ledger.name, "onStart": "mkdir /record", "sizeMib": size_mib, "spec": spec }),
    )?;
    ledger.host.run_ok(&["blixard", "deploy", "--start-empty", flake])?;
    ledger.fill(data_mib).and_then(|()| back_up(ledger)).map(drop)
}

/// Has QEMU write 1 % of the large volume's blocks. An emulated guest would need minutes for that.
fn change(ledger: Ledger<'_>, stride: u64) -> anyhow::Result<()> {
    let command = r#"{"execute":"human-monitor-command","arguments":{"command-line":"qemu-io vda \\"write -q -s x%04d %d 4k\\""}}"#;
    let script = format!(
        r#"cd $(dirname {}); rm -f replies; head -c $(({CHANGED_BLOCKS} * {BLOCK})) /dev/urandom | split -da 4 -b {BLOCK}; chmod 644 x*
        {{ echo '{{"execute":"qmp_capabilities"}}'
          for ((n = 0; n < {CHANGED_BLOCKS}; n++)); do printf '{command}' $n $(((256 + n * {stride}) * {BLOCK})); done
          timeout 60 sh -c 'until [ $(grep -c return replies) -gt {CHANGED_BLOCKS} ]; do sleep 0.1; done'
        }} | socat - UNIX:ledger.sock >replies
        cmp -n {BLOCK} -i 0:1M x0000 first.img"#,
        ledger.image("first")
    );
    ledger.host.shell(&script).map(drop)
}

/// What all of the host's processes read and write during a backup. systemd inherits the counts of the ended ones.
fn back_up(ledger: Ledger<'_>) -> anyhow::Result<f64> {
    let total =
        r#"$({ cat /proc/[0-9]*/io || true; } | awk '/^[rw]char/ { sum += $2 } END { printf "%.0f", sum }')"#;
    mebibytes(
        ledger,
        &format!("before={total}; blixard backup create {} >&2; echo $(({total} - before))", ledger.name),
    )
}

/// The peak size of the VM's copies until the commit, from samples.
fn restore(ledger: Ledger<'_>) -> anyhow::Result<f64> {
    let (name, copies) = (ledger.name, ledger.copies());
    let script = format!(
        "blixard backup restore {name} --confirm >&2 & job=$!
        while kill -0 $job; do du -sB1 --exclude=snapshots {copies} || true; sleep 0.02; done | cut -f1 | sort -n | tail -n 1
        wait $job; blixard snapshot delete {name} $(blixard snapshot list {name} -q) >&2"
    );
    mebibytes(ledger, &script)
}

pub(super) fn measure(writer: Ledger<'_>, rounds: u32, outcome: &mut Outcome) -> anyhow::Result<()> {
    writer.host.run_ok(&["blixard", "vm", "stop", writer.name])?;
    let [small, sparse, large] = ["small", "sparse", "large"].map(|name| Ledger { name, ..writer });
    for (ledger, size_mib, data_mib) in
        [(small, 1025, DATA_MIB / 10), (sparse, 10_250, DATA_MIB / 10), (large, 1025, DATA_MIB)]
    {
        deploy(ledger, size_mib, data_mib)?;
    }
    let mut rows = [
        ("I/O / data, contiguous change", 0.15, 0.05),
        ("I/O / data, scattered change", 0.65, 0.3),
        ("I/O / data, after a restart", 1.3, 1.1),
        ("I/O, ten times the data", 1.5, 1.0),
        ("I/O, ten times the size", 1.5, 1.0),
        ("kept space / data", 0.01, 0.005),
        ("space for a restore / data", 1.6, 1.1),
    ]
    .map(|(metric, must, goal)| Rounds { metric, unit: "MiB", pairs: Vec::new(), must, goal });
    for _ in 0..rounds {
        let after = |ledger, stride| change(ledger, stride).and_then(|()| back_up(ledger));
        let (baseline, contiguous, declared) =
            (after(small, CONTIGUOUS)?, after(large, CONTIGUOUS)?, after(sparse, CONTIGUOUS)?);
        let (scattered, kept) = (
            after(large, SCATTERED)?,
            mebibytes(large, &format!("du -sB1 {}/chain | cut -f1", large.copies()))?,
        );
        // The restore restarts the guest.
        let (space, restarted) = (restore(large)?, after(large, SCATTERED)?);
        let pairs = [
            (contiguous, DATA),
            (scattered, DATA),
            (restarted, DATA),
            (contiguous, baseline),
            (declared, baseline),
            (kept, DATA),
            (space, DATA),
        ];
        for (row, pair) in rows.iter_mut().zip(pairs) {
            row.pairs.push(pair);
        }
    }
    for row in &rows {
        outcome.add_figures(row, Better::Lower);
    }
    Ok(())
}
