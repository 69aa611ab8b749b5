//! How text output is presented: colour, width, and the time against which ages are measured.

use std::ffi::OsStr;
use std::fmt::Display;
use std::io::{self, Write};

use anstyle::AnsiColor;
use blixard_view::{age, utc};

/// Returns a terminal's current width.
pub(crate) type Columns = fn() -> usize;

/// The height of a terminal that does not report one.
pub(crate) const DEFAULT_ROWS: usize = 24;

/// A terminal that one of the output streams is connected to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Terminal {
    pub(crate) columns: Columns,
    /// Returns the terminal's current height.
    pub(crate) rows: fn() -> usize,
    pub(crate) colour: bool,
    /// Whether a line can be cleared and redrawn.
    pub(crate) can_redraw: bool,
}

impl Terminal {
    /// Applies the values of `TERM` and `NO_COLOR`. An empty `NO_COLOR` counts as unset.
    pub(crate) fn new(columns: Columns, term: Option<&OsStr>, no_color: Option<&OsStr>) -> Self {
        let can_redraw = term.is_some_and(|term| !term.is_empty() && term != "dumb");
        let colour = can_redraw && no_color.is_none_or(OsStr::is_empty);
        Self { columns, rows: || DEFAULT_ROWS, colour, can_redraw }
    }
}

/// Whether a stream should be coloured.
pub(crate) fn has_colour(terminal: Option<Terminal>) -> bool {
    terminal.is_some_and(|terminal| terminal.colour)
}

/// Standard output, and how to format text for it.
pub(crate) struct Out<'a> {
    pub(crate) to: &'a mut dyn Write,
    /// The terminal that standard output is connected to; `None` for a pipe or a file.
    pub(crate) terminal: Option<Terminal>,
    /// Whether `-o wide` was given.
    pub(crate) wide: bool,
    /// Returns milliseconds since the Unix epoch.
    pub(crate) now_ms: fn() -> u64,
}

impl Out<'_> {
    /// The width that tables must fit into, if any.
    pub(crate) fn max_width(&self) -> Option<usize> {
        self.terminal.filter(|_| !self.wide).map(|terminal| (terminal.columns)())
    }

    /// Colours a status text, such as that of a VM or node, according to its first word.
    pub(crate) fn status(&self, text: &str) -> String {
        let colour = match text.split([' ', ',', ':']).next().unwrap_or_default() {
            "healthy" | "ready" | "succeeded" | "created" | "ok" => AnsiColor::Green,
            "failed" | "critical" | "unhealthy" | "paused" | "lost" | "unreachable" | "reverted"
            | "aborted" => AnsiColor::Red,
            "pending" | "fetching" | "starting" | "stopping" | "deleting" | "joining" | "cordoned"
            | "draining" | "drained" | "leaving" | "abandoned" | "warning" | "reverting"
            | "awaiting-promotion" => AnsiColor::Yellow,
            _ => return text.to_owned(),
        };
        paint(has_colour(self.terminal), colour.on_default(), text)
    }

    /// Writes one line with a field's name and value, in the output of a command such as `vm show`.
    pub(crate) fn field(&mut self, name: &str, value: impl Display) -> io::Result<()> {
        writeln!(self, "{:<FIELD_WIDTH$}{value}", format!("{name}:"))
    }

    /// A time with its age: `2026-01-31T12:00:00Z (3h12m ago)`.
    pub(crate) fn time_ago(&self, at_ms: u64) -> String {
        format!("{} ({} ago)", utc(at_ms), self.age(at_ms))
    }

    /// A time in a table: its age if the table must fit a terminal, and otherwise the exact time.
    pub(crate) fn time(&self, at_ms: u64) -> String {
        if self.max_width().is_some() { format!("{} ago", self.age(at_ms)) } else { utc(at_ms) }
    }

    /// Time since `at_ms`, such as `3h12m`.
    pub(crate) fn age(&self, at_ms: u64) -> String {
        age((self.now_ms)().saturating_sub(at_ms))
    }
}

/// Column at which [`Out::field`] starts a value.
pub(crate) const FIELD_WIDTH: usize = 14;

impl Write for Out<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.to.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

pub(crate) fn paint(colour: bool, style: anstyle::Style, text: &str) -> String {
    if colour { format!("{style}{text}{style:#}") } else { text.to_owned() }
}

#[cfg(test)]
impl<'a> Out<'a> {
    pub(crate) fn piped(to: &'a mut dyn Write) -> Self {
        Self { to, terminal: None, wide: false, now_ms: || 0 }
    }
}
