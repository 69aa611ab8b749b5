//! Sends the guest's journal to the host.

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use blixard_guest::stream::Sender;
use blixard_guest::wire::{Control, JOURNAL_TEXT_MAX, JournalEntry};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout};

use super::{command, context};

/// journald creates this file when it has moved the journal from /run to /var.
const FLUSHED: &str = "/run/systemd/journal/flushed";
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The level `info`, for an entry without a valid priority.
const DEFAULT_PRIORITY: u8 = 6;

/// Follows the journal of the current boot.
pub(super) async fn follow(after: Option<String>, output: &mut Sender) -> io::Result<()> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().replace('-', "");
    let cursor = after.filter(|cursor| cursor.contains(&boot));
    let mut reader = Reader::start(&["journalctl"], Path::new(FLUSHED), cursor)?;
    loop {
        let entry = tokio::select! {
            entry = reader.next() => entry?,
            error = output.cancelled() => return Err(error),
        };
        let Some(entry) = entry else { return Ok(()) };
        output.send(Control::Entry(entry)).await?;
    }
}

/// Reads entries from `journalctl --follow`.
///
/// journalctl watches only the directories that exist when it starts. The agent starts before /var/log/journal is
/// created or mounted, so a journalctl from before the flush is replaced.
struct Reader<'a> {
    journalctl: &'a [&'a str],
    flushed: &'a Path,
    started_before_flush: bool,
    cursor: Option<String>,
    lines: Lines<BufReader<ChildStdout>>,
    /// Killed when it is dropped.
    _child: Child,
}

impl<'a> Reader<'a> {
    fn start(journalctl: &'a [&'a str], flushed: &'a Path, cursor: Option<String>) -> io::Result<Self> {
        let started_before_flush = !flushed.exists();
        let (program, arguments) = journalctl.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let mut child = command(program)
            .args(arguments)
            .args(["--follow", "--no-tail", "--boot", "--all", "--output=json"])
            .arg("--output-fields=MESSAGE,PRIORITY,UNIT,SYSLOG_IDENTIFIER,_PID,_SYSTEMD_UNIT")
            .args(cursor.iter().map(|cursor| format!("--after-cursor={cursor}")))
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .map_err(context("cannot run journalctl"))?;
        let lines = BufReader::new(child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?).lines();
        Ok(Self { journalctl, flushed, started_before_flush, cursor, lines, _child: child })
    }

    /// Returns `None` when journalctl has exited.
    async fn next(&mut self) -> io::Result<Option<JournalEntry>> {
        loop {
            tokio::select! {
                line = self.lines.next_line() => {
                    let Some(line) = line? else { return Ok(None) };
                    if let Some(entry) = parse(&line) {
                        self.cursor = Some(entry.cursor.clone());
                        return Ok(Some(entry));
                    }
                }
                () = tokio::time::sleep(FLUSH_POLL_INTERVAL), if self.started_before_flush => {
                    if self.flushed.exists() {
                        *self = Self::start(self.journalctl, self.flushed, self.cursor.take())?;
                    }
                }
            }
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
    let priority = field("PRIORITY").and_then(|priority| priority.parse().ok());
    Some(JournalEntry {
        cursor: field("__CURSOR")?.to_owned(),
        at_ms: field("__REALTIME_TIMESTAMP")?.parse::<u64>().ok()? / 1000,
        unit: about.or(field("_SYSTEMD_UNIT")).unwrap_or_default().to_owned(),
        priority: Some(priority.filter(|priority| *priority <= 7).unwrap_or(DEFAULT_PRIORITY)),
        identifier: field("SYSLOG_IDENTIFIER").unwrap_or_default().chars().take(64).collect(),
        text,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Prints its last argument as one entry, and then waits like a journalctl that has lost the journal.
    const JOURNALCTL: &str = r#"for last; do :; done
        printf '{"__CURSOR":"c1","__REALTIME_TIMESTAMP":"0","_SYSTEMD_UNIT":"a.service","MESSAGE":"%s"}\n' "$last"
        exec tail -f /dev/null"#;

    #[tokio::test]
    async fn reading_resumes_after_the_journal_is_flushed() {
        let directory = tempfile::tempdir().unwrap();
        let flushed = directory.path().join("flushed");
        let mut reader = Reader::start(&["sh", "-c", JOURNALCTL], &flushed, None).unwrap();
        assert!(reader.next().await.unwrap().unwrap().text.starts_with("--output-fields="));

        std::fs::write(&flushed, "").unwrap();
        let resumed = tokio::time::timeout(Duration::from_secs(30), reader.next()).await;
        assert_eq!(resumed.unwrap().unwrap().unwrap().text, "--after-cursor=c1");
    }

    #[test]
    fn kernel_entry_keeps_its_priority() {
        let entry =
            parse(r#"{"__CURSOR":"c","__REALTIME_TIMESTAMP":"0","MESSAGE":"Out of memory","PRIORITY":"3"}"#);
        assert_eq!(entry.map(|entry| (entry.unit, entry.priority)), Some((String::new(), Some(3))));
    }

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
