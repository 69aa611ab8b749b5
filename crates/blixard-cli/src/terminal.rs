//! The terminal: its size and colours, progress that is redrawn in place, and the keyboard.

pub(crate) mod keys;
pub(crate) mod progress;
pub(crate) mod screen;

use std::ffi::OsStr;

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

pub(crate) fn paint(colour: bool, style: anstyle::Style, text: &str) -> String {
    if colour { format!("{style}{text}{style:#}") } else { text.to_owned() }
}
