//! Sends the guest's journal to the host.

use std::io;
use std::process::Stdio;

use blixard_guest::stream::Sender;
use blixard_guest::wire::{Control, JOURNAL_TEXT_MAX, JournalEntry};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::{command, context};

/// Follows the journal of the current boot. Entries that belong to no unit, such as the kernel's, are skipped.
pub(super) async fn follow(after: Option<String>, output: &mut Sender) -> io::Result<()> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().replace('-', "");
    let mut journalctl = command("journalctl");
    journalctl.args(["--follow", "--no-tail", "--boot", "--all", "--output=json"]);
    journalctl.arg("--output-fields=MESSAGE,UNIT,SYSLOG_IDENTIFIER,_PID,_SYSTEMD_UNIT");
    if let Some(cursor) = after.filter(|cursor| cursor.contains(&boot)) {
        journalctl.arg(format!("--after-cursor={cursor}"));
    }
    let spawned = journalctl.stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
    let mut child = spawned.map_err(context("cannot run journalctl"))?;
    let mut lines = BufReader::new(child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?).lines();
    loop {
        let line = tokio::select! {
            line = lines.next_line() => line?,
            error = output.cancelled() => return Err(error),
        };
        let Some(line) = line else { return Ok(()) };
        if let Some(entry) = parse(&line) {
            output.send(Control::Entry(entry)).await?;
        }
    }
}

fn parse(line: &str) -> Option<JournalEntry> {
    let entry: Value = serde_json::from_str(line).ok()?;
    let field = |name: &str| entry.get(name).and_then(Value::as_str);
    let about = field("UNIT").filter(|_| field("_PID") == Some("1"));
    // journalctl prints a message with unprintable characters as an array of bytes.
    let mut text = field("MESSAGE").map(str::to_owned).or_else(|| {
        let bytes: Vec<u8> = serde_json::from_value(entry.get("MESSAGE")?.clone()).ok()?;
        Some(String::from_utf8_lossy(&bytes).into_owned())
    })?;
    while text.len() > JOURNAL_TEXT_MAX {
        text.pop();
    }
    Some(JournalEntry {
        cursor: field("__CURSOR")?.to_owned(),
        at_ms: field("__REALTIME_TIMESTAMP")?.parse::<u64>().ok()? / 1000,
        unit: about.or(field("_SYSTEMD_UNIT"))?.to_owned(),
        identifier: field("SYSLOG_IDENTIFIER").unwrap_or_default().chars().take(64).collect(),
        text,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_systemd_can_log_about_another_unit() {
        let entry = |pid: &str| {
            let json = serde_json::json!({
                "__CURSOR": "c", "__REALTIME_TIMESTAMP": "5000", "MESSAGE": [104, 27],
                "_PID": pid, "UNIT": "web.service", "_SYSTEMD_UNIT": "own.scope",
            });
            parse(&json.to_string()).unwrap()
        };
        assert_eq!((entry("1").unit.as_str(), entry("9").unit.as_str()), ("web.service", "own.scope"));
        assert_eq!((entry("1").at_ms, entry("1").text.as_str()), (5, "h\x1b"));
    }
}
