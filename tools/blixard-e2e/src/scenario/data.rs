//! Snapshots, backups, and what is built on them. A real guest keeps writing to two volumes in each scenario.

pub(super) mod backup_chain;
pub(super) mod backups;
pub(super) mod data_rollback;
pub(super) mod disaster_recovery;
pub(super) mod file_restore;
pub(super) mod moves;
pub(super) mod rbd;
pub(super) mod rehearsal;
pub(super) mod reinstalled_host;
pub(super) mod restic_locks;
pub(super) mod servers;
pub(super) mod snapshots;
pub(super) mod volume_copy;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use crate::host::Host;
use crate::ledger::{self, Ledger};

fn deploy(host: &Host, settings: &Value) -> anyhow::Result<String> {
    host.run_ok(&["blixard", "deploy", "--start-empty", ledger::write(host, settings)?])
}

/// Runs `blixard` with these arguments, which must fail with this exit code and these words.
fn expect_failure(host: &Host, arguments: &str, code: i32, words: &str) -> anyhow::Result<()> {
    let printed = host.shell(&format!("blixard {arguments} 2>&1 && echo 'exit 0' || echo \"exit $?\""))?;
    ensure!(
        printed.contains(words) && printed.ends_with(&format!("exit {code}\n")),
        "`blixard {arguments}` printed:\n{printed}"
    );
    Ok(())
}

/// Begins an operation, and runs `disturb` on the VM's host as soon as `sign` succeeds there. Returns its ID.
fn disturb(ledger: Ledger<'_>, command: &str, sign: &str, disturb: &str) -> anyhow::Result<u64> {
    let script = format!("timeout 60 sh -c 'until {sign}; do sleep 0.005; done' >/dev/null 2>&1; {disturb}");
    let (begun, disturbed) = std::thread::scope(|scope| {
        let watcher = scope.spawn(|| ledger.host.shell(&script));
        // The operation may already have failed when the command reads it.
        let begin = format!("blixard {command} --no-wait --json || [ $? = 8 ]");
        (ledger.client.shell(&begin), watcher.join())
    });
    let begun: Value = serde_json::from_str(&begun?)?;
    disturbed.ok().context("the watcher has panicked")??;
    begun
        .pointer("/operation/id")
        .or(begun.get("id"))
        .and_then(Value::as_u64)
        .with_context(|| format!("no ID in {begun}"))
}

/// A condition for [`disturb`]: the copy has some of its data.
fn is_copying(ledger: Ledger<'_>) -> String {
    format!("[ \"$(du -sm {}/work | cut -f1)\" -ge 8 ]", ledger.copies())
}

const IS_UPLOADING: &str = r#"pgrep -f "^[^ ]*restic .* backup ""#;
const KILL_DAEMON: &str = "systemctl kill --signal=KILL --kill-whom=main blixardd";
const KILL_MIRROR: &str = "systemctl kill --signal=KILL 'blixard-confined-mirror-*'";
const STOP_MIRROR: &str = "systemctl kill --signal=STOP 'blixard-confined-mirror-*'";

/// Waits for an operation, also while the daemon restarts.
fn await_operation(host: &Host, id: u64) -> anyhow::Result<()> {
    host.await_success("blixard operation list")?;
    host.shell(&format!("blixard operation wait {id}")).map(drop)
}

/// Waits until no operation has left a file or a program behind.
fn await_tidy(ledger: Ledger<'_>) -> anyhow::Result<()> {
    let copies = ledger.copies();
    let units = "systemctl list-units --plain --no-legend 'blixard-confined-*'";
    ledger.host.await_success(&format!("! {{ ls -d {copies}/work {copies}/mirrors /run/blixard/repositories/* /run/blixard/confined/*; {units}; }} 2>/dev/null | grep .")).map(drop)
}
