//! Progress output on standard error: permanent lines and, on a terminal, a status line or a block of lines that is
//! redrawn in place.
//!
//! The cursor rests at the start of a block. Erasing from there never removes a permanent line, even if a resize has
//! wrapped the block or a shell has printed over it.
//!
//! Write errors are ignored, because a command must not fail when its progress cannot be shown.

use std::fmt::Display;
use std::io::Write;

use unicode_width::UnicodeWidthChar as _;

use super::{Terminal, has_colour};

/// Returns to the beginning of the line and clears it (ECMA-48: CR, EL).
const CLEAR: &str = "\r\u{1b}[K";
/// Returns to the beginning of the line, and clears it and all lines below (ECMA-48: CR, ED).
const CLEAR_BELOW: &str = "\r\u{1b}[J";
/// Line wrapping (DECAWM) is off while a block is written, because terminals disagree about the width of some
/// characters.
const WRAP_OFF: &str = "\u{1b}[?7l";
const WRAP_ON: &str = "\u{1b}[?7h";

/// The space that a block may use.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Area {
    pub(crate) columns: usize,
    pub(crate) rows: usize,
    pub(crate) colour: bool,
}

pub(crate) struct Reporter<'a> {
    to: &'a mut dyn Write,
    /// `None` if standard error is not a terminal that can redraw.
    terminal: Option<Terminal>,
    status_line: String,
    /// The lines of the block. Empty while there is a status line.
    block: Vec<String>,
    /// Whether only warnings are printed.
    quiet: bool,
}

impl<'a> Reporter<'a> {
    pub(crate) fn new(to: &'a mut dyn Write, terminal: Option<Terminal>) -> Self {
        Self { to, terminal, status_line: String::new(), block: Vec::new(), quiet: false }
    }

    /// A progress reporter that prints only warnings.
    pub(crate) fn quiet(to: &'a mut dyn Write) -> Self {
        Self { to, terminal: None, status_line: String::new(), block: Vec::new(), quiet: true }
    }

    /// Whether standard error is a terminal, on which a status line is shown and redrawn in place.
    pub(crate) const fn is_terminal(&self) -> bool {
        self.terminal.is_some()
    }

    /// Prints a progress line that stays on the screen, unlike the status line.
    pub(crate) fn line(&mut self, line: impl Display) {
        if !self.quiet {
            self.print(line);
        }
    }

    pub(crate) fn warning(&mut self, text: impl Display) {
        self.print(format_args!("warning: {text}"));
    }

    /// Prints a question, even with `--quiet`, and leaves the cursor after it.
    pub(crate) fn ask(&mut self, question: impl Display) {
        let _ = write!(self.to, "{question} [y/N] ").and_then(|()| self.to.flush());
    }

    fn print(&mut self, line: impl Display) {
        if !self.block.is_empty() {
            self.draw_block(&format!("{line}\n"));
        } else if self.status_line.is_empty() {
            let _ = writeln!(self.to, "{line}");
        } else {
            let _ = write!(self.to, "{CLEAR}{line}\n{}", self.status_line);
            let _ = self.to.flush();
        }
    }

    /// Replaces the status line or the block with a line, truncated to the terminal's width. An empty text clears them.
    pub(crate) fn status_line(&mut self, text: &str) {
        let Some(area) = self.area() else { return };
        if !std::mem::take(&mut self.block).is_empty() {
            self.draw_block("");
        }
        let status_line = clip(text, area.columns).to_owned();
        if status_line != self.status_line {
            let _ = write!(self.to, "{CLEAR}{status_line}");
            let _ = self.to.flush();
            self.status_line = status_line;
        }
    }

    /// The space for a block at the terminal's current size.
    pub(crate) fn area(&self) -> Option<Area> {
        self.terminal.map(|terminal| Area {
            // Leave the last column empty, because some terminals wrap the line after a character is printed there.
            columns: (terminal.columns)().saturating_sub(1),
            // Leave one row for the last permanent line.
            rows: (terminal.rows)().saturating_sub(1).max(1),
            colour: has_colour(self.terminal),
        })
    }

    /// Replaces the status line or the block with sanitized lines that fit [`Self::area`].
    pub(crate) fn block(&mut self, lines: Vec<String>) {
        if self.is_terminal() && lines != self.block {
            self.status_line.clear();
            self.block = lines;
            self.draw_block("");
        }
    }

    /// Erases the old block, and writes `above` and the current block. A single write avoids flicker.
    fn draw_block(&mut self, above: &str) {
        // The terminal may have shrunk, and the cursor cannot return to a line that has scrolled off the screen.
        self.block.truncate(self.area().map_or(0, |area| area.rows));
        let mut text = format!("{CLEAR_BELOW}{above}");
        if !self.block.is_empty() {
            text.push_str(&format!("{WRAP_OFF}{}{WRAP_ON}\r", self.block.join("\n")));
        }
        if self.block.len() > 1 {
            text.push_str(&format!("\u{1b}[{}A", self.block.len() - 1));
        }
        let _ = self.to.write_all(text.as_bytes());
        let _ = self.to.flush();
    }
}

/// The longest start of `text` that fits into `columns`.
pub(crate) fn clip(text: &str, columns: usize) -> &str {
    let mut used = 0;
    let overflow = text.char_indices().find(|(_, char)| {
        used += char.width().unwrap_or(0);
        used > columns
    });
    overflow.map_or(text, |(at, _)| text.split_at(at).0)
}

/// Clears the status line or the block, so that later output starts on an empty line.
impl Drop for Reporter<'_> {
    fn drop(&mut self) {
        self.status_line("");
    }
}

/// Renders a progress bar.
pub(crate) fn bar(done: u64, expected: u64) -> String {
    const WIDTH: u64 = 20;
    let full = done.min(expected).saturating_mul(WIDTH).checked_div(expected).unwrap_or_default();
    (0..WIDTH).map(|at| if at < full { '#' } else { '-' }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::terminal::Columns;

    fn on_terminal(print: impl FnOnce(&mut Reporter<'_>), columns: Columns) -> String {
        let mut text = Vec::new();
        print(&mut Reporter::new(&mut text, Some(Terminal::new(columns, None, None))));
        String::from_utf8(text).unwrap().replace(CLEAR, "<")
    }

    #[test]
    fn lines_print_above_status_line() {
        let text = on_terminal(
            |reporter| {
                reporter.line("one");
                reporter.status_line("going");
                reporter.status_line("going");
                reporter.line("two");
                reporter.status_line("gone");
            },
            || 80,
        );
        assert_eq!(text, "one\n<going<two\ngoing<gone<");
    }

    #[test]
    fn status_line_avoids_last_column() {
        assert_eq!(on_terminal(|reporter| reporter.status_line("größer als"), || 5), "<größ<");
        assert_eq!(on_terminal(|reporter| reporter.status_line("any"), || 0), "");
    }

    #[test]
    fn wide_characters_take_two_columns() {
        assert_eq!(
            [0, 3, 4, 5].map(|columns| clip("日本e\u{301}", columns)),
            ["", "日", "日本", "日本e\u{301}"]
        );
    }

    #[test]
    fn lines_print_above_block() {
        let text = on_terminal(
            |reporter| {
                reporter.block(vec!["a".to_owned(), "b".to_owned()]);
                reporter.block(vec!["a".to_owned(), "b".to_owned()]);
                reporter.warning("two");
            },
            || 80,
        );
        let block = format!("{WRAP_OFF}a\nb{WRAP_ON}\r\u{1b}[1A");
        assert_eq!(text.replace(CLEAR_BELOW, "<"), format!("<{block}<warning: two\n{block}<"));
    }

    #[test]
    fn status_line_is_hidden_without_terminal() {
        let mut text = Vec::new();
        let mut reporter = Reporter::new(&mut text, None);
        reporter.status_line("going");
        reporter.line("one");
        drop(reporter);
        assert_eq!(text, b"one\n");
    }

    #[test]
    fn progress_bar_has_fixed_width() {
        assert_eq!(bar(0, 0), "-".repeat(20));
        assert_eq!(bar(1, 2), format!("{}{}", "#".repeat(10), "-".repeat(10)));
        assert_eq!(bar(u64::MAX, 3), "#".repeat(20));
        assert_eq!(bar(u64::MAX / 2, u64::MAX), format!("#{}", "-".repeat(19)));
    }
}
