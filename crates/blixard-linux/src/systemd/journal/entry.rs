//! Parses an entry of `journalctl --output=json` into a console line.
//!
//! Format: <https://systemd.io/JOURNAL_EXPORT_FORMATS/#journal-json-format>.

use blixard_core::ports::journal::LogLine;
use blixard_core::time::UnixMillis;
use blixard_model::unit::RunUnitName;
use serde::Deserialize;

#[derive(Deserialize)]
struct Entry {
    #[serde(rename = "__REALTIME_TIMESTAMP")]
    microseconds: String,
    #[serde(rename = "MESSAGE")]
    message: Message,
    #[serde(rename = "_SYSTEMD_UNIT")]
    unit: Option<String>,
    #[serde(rename = "_SYSTEMD_INVOCATION_ID")]
    invocation_id: Option<String>,
    /// The number of lines that journald dropped. Only journald's own report about dropped lines has this field.
    #[serde(rename = "N_DROPPED")]
    dropped: Option<String>,
}

/// The value of a journal entry's `MESSAGE` field.
#[derive(Deserialize)]
#[serde(untagged)]
enum Message {
    Text(String),
    /// journalctl prints a message as an array of bytes if it is not UTF-8 or has control characters.
    Bytes(Vec<u8>),
    /// journalctl prints `null` for an oversized field.
    Omitted(()),
}

/// Parses one JSON journal entry into a console line. Returns `None` if the entry is malformed.
pub(super) fn parse(entry: &[u8]) -> Option<LogLine> {
    let entry: Entry = serde_json::from_slice(entry).ok()?;
    let text = match entry.message {
        Message::Text(text) => text,
        Message::Bytes(bytes) => String::from_utf8_lossy_owned(bytes),
        Message::Omitted(()) => String::new(),
    };
    let gap = |count| format!("[blixard: journald dropped {count} lines here, because of its rate limit]");
    let text = entry.dropped.map_or(text, gap);
    let microseconds: u64 = entry.microseconds.parse().ok()?;
    // Only lines of the hypervisor's unit identify a run of the VM. The lines of virtiofsd are interleaved with them,
    // but have a different systemd invocation ID.
    let is_run_unit = entry.unit.as_deref().and_then(RunUnitName::vm).is_some();
    Some(LogLine {
        run_id: if is_run_unit { entry.invocation_id } else { None },
        at: UnixMillis(microseconds / 1000),
        // Remove the carriage return, because a serial console ends lines with CRLF.
        text: text.trim_end_matches('\r').to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(message: &str) -> Option<String> {
        let entry =
            format!(r#"{{"__CURSOR":"s=1","__REALTIME_TIMESTAMP":"1700000000123456","MESSAGE":{message}}}"#);
        parse(entry.as_bytes()).map(|line| line.text)
    }

    #[test]
    fn timestamp_is_converted_to_milliseconds() {
        let line = parse(br#"{"MESSAGE":"up","__REALTIME_TIMESTAMP":"1700000000123456"}"#);
        assert_eq!(
            line,
            Some(LogLine { at: UnixMillis(1_700_000_000_123), text: "up".to_owned(), run_id: None })
        );
    }

    #[test]
    fn dropped_lines_are_reported() {
        let report = text(r#""Suppressed 42 messages from a.service","N_DROPPED":"42""#);
        assert_eq!(
            report.as_deref(),
            Some("[blixard: journald dropped 42 lines here, because of its rate limit]")
        );
    }

    #[test]
    fn invalid_utf8_is_replaced() {
        assert_eq!(text("[27,91,49,109,255]").as_deref(), Some("\u{1b}[1m\u{fffd}"));
    }

    #[test]
    fn null_message_is_empty_line() {
        assert_eq!(text("null").as_deref(), Some(""));
    }

    #[test]
    fn trailing_carriage_returns_are_removed() {
        assert_eq!(text(r#""login: \r\r""#).as_deref(), Some("login: "));
        assert_eq!(text(r#""10%\r20%""#).as_deref(), Some("10%\r20%"));
    }

    #[test]
    fn malformed_entry_is_skipped() {
        for entry in ["", "{}", "no json", r#"{"__REALTIME_TIMESTAMP":"1","MESSAGE":{}}"#] {
            assert_eq!(parse(entry.as_bytes()), None, "{entry}");
        }
    }

    #[test]
    fn only_run_unit_provides_run_id() {
        let run_id = |unit: &str| {
            let entry = serde_json::json!({
                "__REALTIME_TIMESTAMP": "1", "MESSAGE": "up", "_SYSTEMD_UNIT": unit, "_SYSTEMD_INVOCATION_ID": "ab12",
            });
            parse(entry.to_string().as_bytes()).unwrap().run_id
        };
        assert_eq!(run_id("blixard-vm-default-web-run.service").as_deref(), Some("ab12"));
        assert_eq!(run_id("blixard-vm-default-web-fs.service"), None);
    }
}
