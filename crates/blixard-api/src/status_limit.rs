//! Shortens a gRPC status until it fits into HTTP/2 headers.
//!
//! hyper accepts 16 KiB of headers by default. It drops a longer `grpc-message`, and closes the connection for a
//! much longer one. The limits here add up to less than that.

use tonic::Status;

use crate::hint::{hint_of, with_hint};
use crate::position::{position_of, with_position};

/// Maximum size of a gRPC status message after percent-encoding, in bytes.
const MESSAGE_MAX: usize = 10 << 10;
/// Maximum size of one line of a gRPC status message that is too long as a whole, after percent-encoding.
const LINE_MAX: usize = 1 << 10;
/// Maximum size of an error's hint, and of the file name in its source position, in gRPC metadata.
const METADATA_MAX: usize = 1 << 10;
/// Bytes reserved in a shortened status message for the note that text was omitted.
const NOTE_MAX: usize = 64;

/// Returns a shorter gRPC status with the same code, or `None` if the status fits.
///
/// The beginning and the end of each text are kept: an error starts with the operation, and a log ends with the cause.
pub fn shortened(status: &Status) -> Option<Status> {
    let hint = hint_of(status).filter(|hint| hint.len() > METADATA_MAX);
    let position = position_of(status).filter(|position| position.file.len() > METADATA_MAX);
    if size(status.message()) <= MESSAGE_MAX && hint.is_none() && position.is_none() {
        return None;
    }
    let mut short =
        Status::with_metadata(status.code(), message(status.message()), status.metadata().clone());
    if let Some(hint) = hint {
        short = with_hint(short, &line(&hint, METADATA_MAX));
    }
    if let Some(mut position) = position {
        position.file = line(&position.file, METADATA_MAX);
        short = with_position(short, &position);
    }
    Some(short)
}

fn message(text: &str) -> String {
    if size(text) <= MESSAGE_MAX {
        return text.to_owned();
    }
    let share = MESSAGE_MAX / text.lines().count().max(1);
    let line_max = share.saturating_sub(NOTE_MAX).max(LINE_MAX);
    let lines: Vec<String> = text.lines().map(|text| line(text, line_max)).collect();
    let whole = lines.join("\n");
    if size(&whole) <= MESSAGE_MAX {
        return whole;
    }
    let cost = |line: &String| size(line) + size("\n");
    let half = (MESSAGE_MAX - NOTE_MAX) / 2;
    let head = fitting(lines.iter().map(cost), half);
    let tail = fitting(lines.iter().rev().map(cost), half);
    let note = format!("[{} lines omitted]", lines.len().saturating_sub(head + tail));
    let kept = lines.iter().take(head).chain([&note]).chain(lines.iter().skip(lines.len() - tail));
    kept.map(String::as_str).collect::<Vec<_>>().join("\n")
}

fn line(text: &str, max: usize) -> String {
    if size(text) <= max {
        return text.to_owned();
    }
    let half = (max - NOTE_MAX) / 2;
    let head = fitting(text.chars().map(char_size), half);
    let tail = fitting(text.chars().rev().map(char_size), half);
    let omitted = text.chars().count() - head - tail;
    let (start, end): (String, String) =
        (text.chars().take(head).collect(), text.chars().skip(head + omitted).collect());
    format!("{start} [{omitted} characters omitted] {end}")
}

/// The number of leading items whose sizes add up to at most `budget`.
fn fitting(sizes: impl Iterator<Item = usize>, budget: usize) -> usize {
    let mut total = 0;
    sizes
        .take_while(|size| {
            total += size;
            total <= budget
        })
        .count()
}

/// An upper bound on the size of a text in the `grpc-message` header.
fn size(text: &str) -> usize {
    text.chars().map(char_size).sum()
}

fn char_size(character: char) -> usize {
    if character.is_ascii_alphanumeric() || "/-._:,;=()[]'".contains(character) {
        1
    } else {
        3 * character.len_utf8()
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;
    use tonic::codegen::http::HeaderMap;

    use super::*;
    use crate::position::SourcePosition;

    fn header_size(status: &Status) -> usize {
        let mut headers = HeaderMap::new();
        status.add_header(&mut headers).unwrap();
        // RFC 9113, section 6.5.2, counts 32 bytes for each field.
        headers.iter().map(|(name, value)| name.as_str().len() + value.len() + 32).sum()
    }

    #[test]
    fn status_that_fits_is_unchanged() {
        assert!(shortened(&with_hint(Status::aborted("x".repeat(MESSAGE_MAX)), "retry")).is_none());
    }

    #[test]
    fn long_log_keeps_first_and_last_line() {
        let log = format!("  > {}\n", "cc -I ".repeat(700)).repeat(25);
        let status = Status::aborted(format!("building web failed\n{log}  > the cause"));
        let short = shortened(&with_hint(status, "nix log")).unwrap();
        assert!(short.message().starts_with("building web failed\n  > cc -I"), "{}", short.message());
        assert!(short.message().ends_with("\n  > the cause"), "{}", short.message());
        assert!(short.message().contains(" lines omitted]\n"), "{}", short.message());
        assert_eq!((short.code(), hint_of(&short).as_deref()), (Code::Aborted, Some("nix log")));
    }

    #[test]
    fn any_status_fits_into_the_default_header_limit() {
        for piece in ["x", " ", "\n", "日本", "%\n", "a long line with spaces, repeated\n"] {
            let text = piece.repeat(20_000);
            let position = SourcePosition { file: text.clone(), line: 1, column: 2 };
            let status = with_position(with_hint(Status::invalid_argument(&text), &text), &position);
            let short = shortened(&status).unwrap();
            assert!(header_size(&short) < 14 << 10, "{piece:?}: {}", header_size(&short));
            assert!(shortened(&short).is_none(), "{piece:?}");
        }
    }
}
