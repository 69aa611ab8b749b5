//! Standard output: its format, its width and colours, and the time against which ages are measured.

pub(crate) mod json;
pub(crate) mod repeats;
pub(crate) mod table;

use std::fmt::Display;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use anstyle::AnsiColor;
use atomic_write_file::AtomicWriteFile;
use atomic_write_file::unix::OpenOptionsExt as _;
use blixard_api::view::{age, one_line, utc};

use crate::terminal::{Terminal, has_colour, paint};

/// The value of `--output`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum OutputFormat {
    /// Aligned columns for people; may change between versions.
    Table,
    /// More columns, never truncated, and a line for each of many equal entries.
    Wide,
    /// JSON with stable keys; streams print one object per line.
    Json,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Table,
    Json,
}

impl From<OutputFormat> for Format {
    fn from(format: OutputFormat) -> Self {
        match format {
            OutputFormat::Table | OutputFormat::Wide => Self::Table,
            OutputFormat::Json => Self::Json,
        }
    }
}

/// The text that a table shows for an absent value.
pub(crate) const NOTHING: &str = "-";

pub(crate) fn or_nothing(value: Option<impl Display>) -> String {
    value.map_or_else(|| NOTHING.to_owned(), |value| value.to_string())
}

/// Joins names with `separator`, and removes terminal control sequences from them.
pub(crate) fn list(names: &[String], separator: &str) -> String {
    if names.is_empty() { NOTHING.to_owned() } else { one_line(&names.join(separator)) }
}

/// Creates a file that only its owner can read, and that gets its name when it is committed.
pub(crate) fn create_private(path: &Path) -> io::Result<AtomicWriteFile> {
    AtomicWriteFile::options().preserve_mode(false).preserve_owner(false).mode(0o600).open(path)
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
        if self.wide { None } else { self.terminal.map(|terminal| (terminal.columns)()) }
    }

    /// Colours a status text, such as that of a VM or node, according to its first word.
    pub(crate) fn status(&self, text: &str) -> String {
        let colour = match text.split([' ', ',', ':']).next().unwrap_or_default() {
            "healthy" | "ready" | "succeeded" | "created" | "ok" | "current" => AnsiColor::Green,
            "failed" | "critical" | "unhealthy" | "paused" | "lost" | "unreachable" | "reverted"
            | "aborted" | "overdue" | "unprotected" => AnsiColor::Red,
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

    /// Like [`Self::field`], but writes nothing for an absent value.
    pub(crate) fn optional_field(&mut self, name: &str, value: Option<impl Display>) -> io::Result<()> {
        value.map_or(Ok(()), |value| self.field(name, value))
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

#[cfg(test)]
impl<'a> Out<'a> {
    pub(crate) fn piped(to: &'a mut dyn Write) -> Self {
        Self { to, terminal: None, wide: false, now_ms: || 0 }
    }
}
