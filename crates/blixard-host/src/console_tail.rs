//! Appends the last lines of a guest's console to the reason for its exit.
//!
//! The guest controls this text, so code that displays it must filter terminal control sequences.

use std::time::Duration;

use blixard_core::model::exit::CONSOLE_TAIL;
use blixard_core::ports::journal::{Journal, JournalError, LogLine, LogQuery};
use blixard_core::time::UnixMillis;
use blixard_types::unit::RunUnitName;
use blixard_types::{VmId, chain};
use futures_util::TryStreamExt;

use crate::Host;

/// Number of console lines that are appended to a VM's failure reason.
const LINES: usize = 8;
/// Number of console lines read from the journal. Some are empty or from an earlier run.
const LINES_READ: u32 = 64;
/// Maximum bytes per console line, which keeps the total well below the size limit of a failure reason.
const LINE_MAX: usize = 200;
const JOURNAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns `reason` followed by the console's last lines since `since`, if there are any.
pub(crate) async fn append_to(reason: String, host: &Host, vm: &VmId, since: UnixMillis) -> String {
    let output = match tokio::time::timeout(JOURNAL_TIMEOUT, output(host.journal.as_ref(), vm)).await {
        Ok(Ok(output)) => output,
        Ok(Err(error)) => {
            tracing::warn!(%vm, error = chain(&error), "cannot read the VM's console output");
            return reason;
        }
        Err(_) => {
            tracing::warn!(%vm, "timed out reading the VM's console output");
            return reason;
        }
    };
    append_tail(reason, &output, since)
}

async fn output(journal: &dyn Journal, vm: &VmId) -> Result<Vec<LogLine>, JournalError> {
    let query = LogQuery { tail: Some(LINES_READ), follow: false, since: None };
    journal.lines(RunUnitName::of(vm), query).await?.try_collect().await
}

fn append_tail(reason: String, output: &[LogLine], since: UnixMillis) -> String {
    let tail = output.iter().filter(|line| line.at >= since && !line.text.trim().is_empty());
    let tail = without_firecracker_log(tail.map(|line| cut(line.text.trim_end())).collect());
    let tail = tail.get(tail.len().saturating_sub(LINES)..).unwrap_or_default();
    if tail.is_empty() { reason } else { format!("{reason}{CONSOLE_TAIL}{}", tail.join("\n")) }
}

/// Firecracker logs to the console, such as an error for each device that a guest resets. Only its lines after the guest's
/// last one can explain an exit.
fn without_firecracker_log(mut lines: Vec<&str>) -> Vec<&str> {
    let is_guests = |line: &&str| !line.contains(" [anonymous-instance:");
    let last = lines.split_off(lines.iter().rposition(is_guests).unwrap_or(0));
    lines.into_iter().filter(is_guests).chain(last).collect()
}

fn cut(line: &str) -> &str {
    line.get(..line.floor_char_boundary(LINE_MAX)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(at: u64, text: &str) -> LogLine {
        LogLine { at: UnixMillis(at), text: text.to_owned(), run_id: None }
    }

    #[test]
    fn only_newest_lines_of_current_run_are_appended() {
        let mut output = vec![line(9, "earlier run"), line(10, ""), line(10, "\r"), line(11, "first")];
        output.extend((0..8).map(|n| line(12, &format!("line {n}"))));
        let tail = append_tail("it ended".to_owned(), &output, UnixMillis(10));
        let lines: Vec<&str> = tail.lines().collect();
        assert_eq!(lines.len(), 9);
        assert_eq!((lines[0], lines[1]), ("it ended; last console output:", "line 0"));
        assert_eq!(lines[8], "line 7");
    }

    #[test]
    fn only_last_words_of_firecracker_remain() {
        let logged = "13:17 [anonymous-instance:fc_vcpu 0] error";
        assert_eq!(
            without_firecracker_log(vec!["result", logged, "reboot", logged]),
            ["result", "reboot", logged]
        );
        assert_eq!(without_firecracker_log(vec![logged; 2]), [logged; 2]);
    }

    #[test]
    fn empty_console_leaves_reason_unchanged() {
        let output = [line(9, "earlier run"), line(10, "  ")];
        assert_eq!(append_tail("it ended".to_owned(), &output, UnixMillis(10)), "it ended");
    }

    #[test]
    fn long_line_is_cut_at_character_boundary() {
        let tail =
            append_tail("it ended".to_owned(), &[line(10, &format!("x{}", "é".repeat(500)))], UnixMillis(10));
        let last = tail.lines().last().unwrap();
        assert_eq!(last.len(), 199);
        assert!(tail.len() < blixard_core::model::REASON_MAX_BYTES / 2);
    }
}
