//! Keeps configuration errors short, however long the input is.

use blixard_model::text::one_line;

/// Maximum length of a configuration line or key that an error quotes, in bytes.
const QUOTE_MAX: usize = 160;
/// Maximum length of the reason in a configuration error. It is long enough to list all valid keys of a TOML table.
const REASON_MAX: usize = 600;

/// Describes a TOML syntax error.
pub(super) fn syntax(text: &str, error: &toml::de::Error) -> String {
    let Some(span) = error.span() else { return reason(error.message()) };
    let (before, after) = text.split_at(text.floor_char_boundary(span.start));
    let head = before.rsplit('\n').next().unwrap_or_default();
    let tail = after.lines().next().unwrap_or_default();
    let described = error.to_string();
    if head.len() + tail.len() <= QUOTE_MAX && described.len() <= 2 * REASON_MAX {
        return described.trim_end().to_owned();
    }
    let (line, column) = (before.matches('\n').count() + 1, head.chars().count() + 1);
    let problem = reason(error.message());
    format!("TOML parse error at line {line}, column {column}, before `{}`: {problem}", quote(tail))
}

pub(super) fn quote(text: &str) -> String {
    shorten(text, QUOTE_MAX)
}

pub(super) fn reason(text: &str) -> String {
    shorten(text.trim_end(), REASON_MAX)
}

/// Shortens an error message by removing its middle, because a message names the expected value after the invalid one.
fn shorten(text: &str, max: usize) -> String {
    if text.len() <= max {
        return one_line(text);
    }
    let (start, _) = text.split_at(text.floor_char_boundary(QUOTE_MAX / 2));
    let (_, end) = text.split_at(text.floor_char_boundary(text.len() - max / 2));
    one_line(&format!("{start}…{end}"))
}
