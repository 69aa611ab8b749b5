//! Output formats, and the formatting of untrusted text.

pub(crate) mod cluster;
pub(crate) mod explain;
mod facts;
pub(crate) mod json;
mod labels;
pub(crate) mod node;
pub(crate) mod placement;
pub(crate) mod sanitize;
mod spec;
pub(crate) mod table;
pub(crate) mod text;
mod time;
pub(crate) mod volume;

pub(crate) use blixard_types::text::count;
pub(crate) use labels::{
    NOTHING, VM_STATUSES, change, desired, node_state, or_nothing, role, stage, vm_status,
};
pub(crate) use time::utc;

/// The value of `--output`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum OutputFormat {
    /// Aligned columns for people; may change between versions.
    Table,
    /// A table with more columns, never truncated.
    Wide,
    /// JSON with stable keys; streams print one object per line.
    Json,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Table,
    Json,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Width {
    Narrow,
    Wide,
}

impl OutputFormat {
    pub(crate) const fn parts(self) -> (Format, Width) {
        match self {
            Self::Table => (Format::Table, Width::Narrow),
            Self::Wide => (Format::Table, Width::Wide),
            Self::Json => (Format::Json, Width::Narrow),
        }
    }
}

/// Sanitizes untrusted text, such as a reason or a message, and joins its lines.
pub(crate) fn one_line(text: &str) -> String {
    lines(text)
        .map(|line| line.trim().to_owned())
        .filter(|line| !line.is_empty())
        .collect::<Vec<_>>()
        .join(" ")
}

/// Maximum length of untrusted text in a table cell, in characters.
const CELL_MAX: usize = 200;

/// Sanitizes untrusted text, and truncates it for a table cell.
pub(crate) fn cell(text: &str) -> String {
    let line = one_line(text);
    match line.char_indices().nth(CELL_MAX) {
        Some((end, _)) => format!("{}…", line.get(..end).unwrap_or_default()),
        None => line,
    }
}

/// Sanitizes untrusted text, and indents every line after the first.
pub(crate) fn indent_below(text: &str, by: usize) -> String {
    let below = lines(text).skip(1).map(|line| format!("\n{:by$}{}", "", line.trim_end()));
    let first = text.lines().next().map(one_line).unwrap_or_default();
    first + &below.collect::<String>()
}

/// The lines of untrusted text, without escape sequences and control characters.
pub(crate) fn lines(text: &str) -> impl Iterator<Item = String> {
    text.lines().map(plain)
}

fn plain(line: &str) -> String {
    let mut plain = String::with_capacity(line.len());
    let mut chars = line.chars();
    while let Some(char) = chars.next() {
        match char {
            // A control sequence (ECMA-48 §5.4) ends with its first character from `@` to `~`.
            '\u{1b}' if chars.as_str().starts_with('[') => {
                chars.next();
                chars.by_ref().find(|char| ('@'..='~').contains(char));
            }
            '\t' => plain.push(' '),
            char if char.is_control() => {}
            char => plain.push(char),
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_line_joins_lines() {
        assert_eq!(one_line("no room:\n  node a\r\n\n\tis full\n"), "no room: node a is full");
    }

    #[test]
    fn continuation_lines_are_indented() {
        let text = "it ended; its console said last:\n  \u{1b}[1mpanic\u{1b}[0m\r\nno init found";
        assert_eq!(indent_below(text, 2), "it ended; its console said last:\n    panic\n  no init found");
        assert_eq!(cell(text), "it ended; its console said last: panic no init found");
        assert_eq!(cell(&"é".repeat(300)), "é".repeat(200) + "…");
        assert_eq!(indent_below("", 2), "");
    }

    #[test]
    fn terminal_controls_are_removed() {
        let text = "\u{1b}[31;1merror:\u{1b}[0m é\u{7}\tx\u{9b}2J\u{1b}]0;title\u{7}\u{1b}[";
        assert_eq!(plain(text), "error: é x2J]0;title");
    }
}
