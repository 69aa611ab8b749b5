//! Progress output on standard error: permanent lines and, on a terminal, a status line that is redrawn in place.
//!
//! Write errors are ignored, because a command must not fail when its progress cannot be shown.

use std::fmt::Display;
use std::io::Write;

use crate::output::style::Columns;

/// Returns to the beginning of the line and clears it (ECMA-48: CR, EL).
const CLEAR: &str = "\r\u{1b}[K";

pub(super) struct Reporter<'a> {
    to: &'a mut dyn Write,
    /// Returns the terminal's width. `None` if standard error is not a terminal.
    terminal: Option<Columns>,
    status_line: String,
    /// Whether only warnings are printed.
    quiet: bool,
}

impl<'a> Reporter<'a> {
    pub(super) fn new(to: &'a mut dyn Write, terminal: Option<Columns>) -> Self {
        Self { to, terminal, status_line: String::new(), quiet: false }
    }

    /// A progress reporter that prints only warnings.
    pub(super) fn quiet(to: &'a mut dyn Write) -> Self {
        Self { to, terminal: None, status_line: String::new(), quiet: true }
    }

    /// Whether standard error is a terminal, on which a status line is shown and redrawn in place.
    pub(super) const fn is_terminal(&self) -> bool {
        self.terminal.is_some()
    }

    /// Prints a progress line that stays on the screen, unlike the status line.
    pub(super) fn line(&mut self, line: impl Display) {
        if !self.quiet {
            self.print(line);
        }
    }

    pub(super) fn warning(&mut self, text: impl Display) {
        self.print(format_args!("warning: {text}"));
    }

    fn print(&mut self, line: impl Display) {
        if self.status_line.is_empty() {
            let _ = writeln!(self.to, "{line}");
        } else {
            let _ = write!(self.to, "{CLEAR}{line}\n{}", self.status_line);
            let _ = self.to.flush();
        }
    }

    /// Replaces the status line, truncated to the terminal's width. An empty text clears it.
    pub(super) fn status_line(&mut self, text: &str) {
        let Some(columns) = self.terminal else { return };
        // Leave the last column empty, because some terminals wrap the line after a character is printed there.
        let status_line: String = text.chars().take(columns().saturating_sub(1)).collect();
        if status_line != self.status_line {
            let _ = write!(self.to, "{CLEAR}{status_line}");
            let _ = self.to.flush();
            self.status_line = status_line;
        }
    }
}

/// Clears the status line, so that later output starts on an empty line.
impl Drop for Reporter<'_> {
    fn drop(&mut self) {
        self.status_line("");
    }
}

/// Renders a progress bar.
pub(super) fn bar(done: u64, expected: u64) -> String {
    const WIDTH: u64 = 20;
    let full = done.min(expected).saturating_mul(WIDTH).checked_div(expected).unwrap_or_default();
    (0..WIDTH).map(|at| if at < full { '#' } else { '-' }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn on_terminal(print: impl FnOnce(&mut Reporter<'_>), columns: Columns) -> String {
        let mut text = Vec::new();
        print(&mut Reporter::new(&mut text, Some(columns)));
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
