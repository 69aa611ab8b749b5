//! A minimal terminal emulator. It panics on any control sequence that progress output must not use.

use anstyle_parse::{DefaultCharAccumulator, Params, Parser, Perform};

use crate::terminal::Terminal;

struct Screen {
    /// The scrollback, followed by the visible rows.
    lines: Vec<Vec<char>>,
    row: usize,
    column: usize,
    /// The first visible row.
    top: usize,
    wraps: bool,
    terminal: Terminal,
}

/// The scrollback and the screen after `output`. Every character takes one column.
pub(super) fn replay(output: &str, terminal: Terminal) -> String {
    let mut screen = Screen { lines: vec![Vec::new()], row: 0, column: 0, top: 0, wraps: true, terminal };
    let mut parser = Parser::<DefaultCharAccumulator>::new();
    for byte in output.bytes() {
        parser.advance(&mut screen, byte);
    }
    assert!(screen.wraps, "line wrapping was left off");
    screen.lines.iter().map(String::from_iter).collect::<Vec<_>>().join("\n")
}

impl Screen {
    fn new_line(&mut self) {
        (self.row, self.column) = (self.row + 1, 0);
        self.lines.resize(self.lines.len().max(self.row + 1), Vec::new());
        self.top = self.top.max((self.row + 1).saturating_sub((self.terminal.rows)()));
    }
}

impl Perform for Screen {
    fn print(&mut self, char: char) {
        if self.column == (self.terminal.columns)() {
            assert!(self.wraps, "a line of the block is too long");
            self.new_line();
        }
        let line = &mut self.lines[self.row];
        line.resize(line.len().max(self.column + 1), ' ');
        line[self.column] = char;
        self.column += 1;
    }

    fn execute(&mut self, byte: u8) {
        match byte {
            b'\n' => self.new_line(),
            b'\r' => self.column = 0,
            _ => panic!("unexpected control character {byte}"),
        }
    }

    fn csi_dispatch(&mut self, params: &Params, _: &[u8], _: bool, action: u8) {
        match (action, params.iter().next().map_or(0, |parts| usize::from(parts[0]))) {
            (b'A', rows) => self.row = self.row.saturating_sub(rows.max(1)).max(self.top),
            (b'K', 0) => self.lines[self.row].truncate(self.column),
            (b'J', 0) => {
                self.lines.truncate(self.row + 1);
                self.lines[self.row].truncate(self.column);
            }
            (b'h' | b'l', 7) => self.wraps = action == b'h',
            (b'm', _) if self.terminal.colour => {}
            other => panic!("unexpected control sequence {other:?}"),
        }
    }

    fn osc_dispatch(&mut self, params: &[&[u8]], _: bool) {
        panic!("unexpected control sequence {params:?}");
    }
}
