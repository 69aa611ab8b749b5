//! Fits untrusted text into lines and table cells.

use super::sanitize;

/// Removes terminal control sequences from untrusted text, such as an error message, and joins its lines into one.
pub fn one_line(text: &str) -> String {
    lines(text)
        .map(|line| line.trim().to_owned())
        .filter(|line| !line.is_empty())
        .collect::<Vec<_>>()
        .join(" ")
}

/// Maximum length of untrusted text in a table cell, in characters.
const CELL_MAX: usize = 200;

/// Sanitizes untrusted text, and truncates it for a table cell.
pub fn cell(text: &str) -> String {
    truncate(&one_line(text), CELL_MAX)
}

/// Shortens a text to `max` characters, the last of which is then an ellipsis.
pub fn truncate(text: &str, max: usize) -> String {
    if text.chars().nth(max).is_none() {
        return text.to_owned();
    }
    text.chars().take(max.saturating_sub(1)).chain(['…']).collect()
}

/// Shortens a text to about `max` characters by omitting its middle. The end of an error often names the problem.
pub fn excerpt(text: &str, max: usize) -> String {
    let omitted = text.chars().count().saturating_sub(max);
    if omitted <= max / 4 {
        return text.to_owned();
    }
    let head: String = text.chars().take(max / 2).collect();
    let tail: String = text.chars().skip(max / 2 + omitted).collect();
    format!("{head}[… {omitted} characters omitted …]{tail}")
}

/// Sanitizes untrusted text, and indents every line after the first.
pub fn indent_below(text: &str, by: usize) -> String {
    let below = lines(text).skip(1).map(|line| format!("\n{:by$}{}", "", line.trim_end()));
    let first = text.lines().next().map_or_default(one_line);
    first + &below.collect::<String>()
}

/// The lines of untrusted text, without escape sequences and control characters.
pub fn lines(text: &str) -> impl Iterator<Item = String> {
    text.lines().map(|line| sanitize::line(line, false).replace('\t', " "))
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
        let text = "it ended; last output:\n  \u{1b}[1mpanic\u{1b}[0m\r\nno init found";
        assert_eq!(indent_below(text, 2), "it ended; last output:\n    panic\n  no init found");
        assert_eq!(cell(text), "it ended; last output: panic no init found");
        assert_eq!(cell(&"é".repeat(300)), "é".repeat(199) + "…");
        assert_eq!(indent_below("", 2), "");
    }

    #[test]
    fn terminal_controls_are_removed() {
        let text = "\u{1b}[31;1merror:\u{1b}[0m é\u{7}\tx\u{9b}2J\u{1b}]0;title\u{7}\u{1b}[";
        assert_eq!(one_line(text), "error: é x2J");
    }
}
