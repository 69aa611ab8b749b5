//! Formats sizes, times and untrusted text.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use blixard_proto::split_console;
use maud::{Markup, html};

/// The last time that RFC 3339 can express. Guests choose the times in their journals.
const TIME_MAX_MS: u64 = 253_402_300_799_000;

pub(crate) fn bytes(bytes: u64) -> String {
    bytesize::ByteSize(bytes).display().iec().to_string().replace(".0 ", " ")
}

pub(crate) fn mebibytes(mib: u64) -> String {
    bytes(mib.saturating_mul(1 << 20))
}

pub(crate) fn duration(ms: u64) -> String {
    match ms / 1000 {
        seconds @ ..60 => format!("{seconds} s"),
        seconds @ ..3600 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

pub(crate) fn timestamp(at_ms: u64) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(at_ms.min(TIME_MAX_MS))).to_string()
}

#[expect(clippy::disallowed_methods, reason = "the time is only displayed")]
pub(crate) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs() * 1000)
}

/// A time relative to now, with the exact time as its tooltip.
pub(crate) fn time(at_ms: u64) -> Markup {
    let (now, exact) = (now_ms(), timestamp(at_ms));
    html! {
        time datetime=(exact) title=(exact) {
            @if at_ms.abs_diff(now) < 2000 { "now" }
            @else if at_ms < now { (duration(now - at_ms)) " ago" }
            @else { "in " (duration(at_ms - now)) }
        }
    }
}

/// Removes terminal escape sequences from a guest's output.
pub(crate) fn plain(text: &str) -> String {
    anstream::adapter::strip_str(text).to_string().replace('\r', "")
}

/// Replaces the characters that reorder the text around them, with which a guest could disguise a name or a command.
pub(crate) fn without_bidi_controls(text: &str) -> String {
    text.replace(|char| matches!(char, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'), "\u{fffd}")
}

/// A message of the API, with its `quoted` parts as code. A guest's console lines follow as a block of plain text.
pub(crate) fn message(text: &str) -> Markup {
    let (cause, console) = split_console(text);
    html! {
        @for (index, part) in plain(cause).split('`').enumerate() {
            @if index % 2 == 1 { code { (part) } } @else { (part) }
        }
        @if let Some(console) = console {
            figure.console { figcaption { "Last console output" } pre { (plain(console)) } }
        }
    }
}

/// A Git revision, cut to the usual length.
pub(crate) fn commit(commit: &str) -> String {
    let (hash, mark) = commit.strip_suffix("-dirty").map_or((commit, ""), |hash| (hash, "-dirty"));
    format!("{hash:.8}{mark}")
}

/// The word for a protobuf enum value, such as `awaiting promotion`.
pub(crate) fn word(name: &str, prefix: &str) -> String {
    name.trim_start_matches(prefix).to_lowercase().replace('_', " ").replace("unspecified", "unknown")
}
