//! Standard output when it is a terminal: what guests and others have written may colour it, and steer nothing.
//!
//! Owns: which control sequences get through. A guest that could send all of them would set titles, hide lines, or have
//! the terminal answer as if the reader had typed.

use std::io::{self, Write};

/// Ends all colours.
const RESET: &str = "\u{1b}[0m";

/// Writes on, line by line, with colours alone.
pub(crate) struct Screen<W: Write> {
    to: W,
    /// The beginning of a line.
    open: Vec<u8>,
}

impl<W: Write> Screen<W> {
    pub(crate) fn new(to: W) -> Self {
        Self { to, open: Vec::new() }
    }

    fn pass(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.to.write_all(coloured(&String::from_utf8_lossy(bytes)).as_bytes())
    }
}

impl<W: Write> Write for Screen<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.open.extend_from_slice(bytes);
        if let Some(end) = self.open.iter().rposition(|&byte| byte == b'\n') {
            let rest = self.open.split_off(end + 1);
            for line in std::mem::replace(&mut self.open, rest).split_inclusive(|&byte| byte == b'\n') {
                self.pass(line)?;
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let open = std::mem::take(&mut self.open);
        self.pass(&open)?;
        self.to.flush()
    }
}

/// A line with its colours, which end with it, and without all other controls.
fn coloured(line: &str) -> String {
    let (text, end) = line.strip_suffix('\n').map_or((line, ""), |text| (text, "\n"));
    let mut shown = String::with_capacity(line.len());
    let mut rest = text;
    let mut is_coloured = false;
    while let Some(char) = rest.chars().next() {
        let (sequence, after) =
            if char == '\u{1b}' { sequence(rest) } else { rest.split_at(char.len_utf8()) };
        let is_colour = is_colour(sequence);
        if is_colour || char == '\t' || !char.is_control() {
            shown.push_str(sequence);
        }
        is_coloured |= is_colour;
        rest = after;
    }
    if is_coloured {
        shown.push_str(RESET);
    }
    shown + end
}

/// Whether it selects how letters look (SGR), and nothing else that ends like that.
fn is_colour(sequence: &str) -> bool {
    let parameters = sequence.strip_prefix("\u{1b}[").and_then(|rest| rest.strip_suffix('m'));
    parameters.is_some_and(|text| text.chars().all(|char| matches!(char, '0'..='9' | ';' | ':')))
}

/// The control sequence that a text begins with, and what follows it (ECMA-48 §5.4 and §5.6).
fn sequence(text: &str) -> (&str, &str) {
    let alone = text.split_at(1);
    let end = match text.as_bytes().get(1) {
        Some(b'[') => {
            let is_parameter = |char: char| (' '..='?').contains(&char);
            let parameters = text.get(2..).and_then(|rest| rest.find(|char: char| !is_parameter(char)));
            parameters.map(|length| 2 + length + 1)
        }
        Some(b']' | b'P' | b'^' | b'_' | b'X') => {
            let bell = text.find('\u{7}').map(|at| at + 1);
            bell.into_iter().chain(text.find("\u{1b}\\").map(|at| at + 2)).min()
        }
        _ => None,
    };
    end.and_then(|end| text.split_at_checked(end)).unwrap_or(alone)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(pieces: &[&[u8]]) -> String {
        let mut out = Vec::new();
        let mut screen = Screen::new(&mut out);
        for piece in pieces {
            screen.write_all(piece).unwrap();
        }
        screen.flush().unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn a_guest_colours_its_lines_and_steers_nothing() {
        let green = "\u{1b}[1;32mOK\u{1b}[0m é\tready\n";
        assert_eq!(shown(&[green.as_bytes()]), "\u{1b}[1;32mOK\u{1b}[0m é\tready\u{1b}[0m\n");
        for steering in [
            "\u{1b}]0;title\u{7}",
            "\u{1b}]52;c;cm0gLXJm\u{1b}\\",
            "\u{1b}[2J\u{1b}[1;1H",
            "\u{1b}[6n",
            "\u{1b}[>4;2m",
            "\u{1b}[?1049h",
            "\u{1b}P$q\"p\u{1b}\\",
            "\u{9b}",
            "\r\u{8}\u{7}",
            "\u{1b}",
        ] {
            assert_eq!(shown(&[format!("a{steering}b\n").as_bytes()]), "ab\n", "{steering:?}");
        }
    }

    #[test]
    fn a_colour_ends_with_its_line_wherever_the_pieces_end() {
        let pieces: [&[u8]; 4] = [b"\x1b[3", b"1mred\nplain \xc3", b"\xa9\n", b"open"];
        assert_eq!(shown(&pieces), "\u{1b}[31mred\u{1b}[0m\nplain é\nopen");
    }
}
