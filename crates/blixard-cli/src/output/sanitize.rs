//! Removes terminal control sequences from untrusted text.
//!
//! A guest that could send any sequence could set the window title, hide lines, or make the terminal respond as if the
//! user had typed. Only colours (SGR) may pass. Bidirectional controls, which reorder the text around them, are escaped.

use std::io::{self, Write};

use anstyle_parse::{DefaultCharAccumulator, Params, Parser, Perform};

const RESET: &str = "\u{1b}[0m";

/// Removes terminal control sequences from one line. If `keep_colours` is set, colours are kept and reset at the end of
/// the line.
pub(crate) fn line(text: &str, keep_colours: bool) -> String {
    let mut filter = Filter { text: String::with_capacity(text.len()), keep_colours, needs_reset: false };
    let mut parser = Parser::<DefaultCharAccumulator>::new();
    for byte in text.bytes() {
        parser.advance(&mut filter, byte);
    }
    if filter.needs_reset {
        filter.text.push_str(RESET);
    }
    filter.text
}

struct Filter {
    text: String,
    keep_colours: bool,
    needs_reset: bool,
}

impl Perform for Filter {
    fn print(&mut self, char: char) {
        match char {
            // Escape the Unicode characters that change the text direction (`Bidi_Control`) or separate lines. The
            // escape sequence is also valid in a JSON string.
            '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                self.text.push_str(&format!("\\u{:04x}", u32::from(char)));
            }
            char if char.is_control() => {}
            char => self.text.push(char),
        }
    }

    fn execute(&mut self, byte: u8) {
        if byte == b'\t' {
            self.text.push('\t');
        }
    }

    fn csi_dispatch(&mut self, params: &Params, intermediates: &[u8], truncated: bool, action: u8) {
        if !self.keep_colours || action != b'm' || !intermediates.is_empty() || truncated {
            return;
        }
        let parameter = |parts: &[u16]| parts.iter().map(u16::to_string).collect::<Vec<_>>().join(":");
        let parameters = params.iter().map(parameter).collect::<Vec<_>>().join(";");
        self.text.push_str(&format!("\u{1b}[{parameters}m"));
        self.needs_reset = parameters != "0";
    }
}

/// A writer that removes unsafe control sequences from everything that is written to a terminal, line by line.
pub(crate) struct Screen<W: Write> {
    to: W,
    /// The start of a line whose end has not been written yet.
    partial: Vec<u8>,
}

impl<W: Write> Screen<W> {
    pub(crate) fn new(to: W) -> Self {
        Self { to, partial: Vec::new() }
    }

    fn pass(&mut self, bytes: &[u8]) -> io::Result<()> {
        let end = if bytes.ends_with(b"\n") { "\n" } else { "" };
        write!(self.to, "{}{end}", line(&String::from_utf8_lossy(bytes), true))
    }
}

impl<W: Write> Write for Screen<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.partial.extend_from_slice(bytes);
        if let Some(end) = self.partial.iter().rposition(|&byte| byte == b'\n') {
            let rest = self.partial.split_off(end + 1);
            for line in std::mem::replace(&mut self.partial, rest).split_inclusive(|&byte| byte == b'\n') {
                self.pass(line)?;
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        // Keep the start of a character whose other bytes have not been written yet.
        let incomplete = self.partial.utf8_chunks().last().map_or(0, |chunk| chunk.invalid().len());
        let rest = self.partial.split_off(self.partial.len() - incomplete);
        let partial = std::mem::replace(&mut self.partial, rest);
        self.pass(&partial)?;
        self.to.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colours_are_kept_only_on_request() {
        let green = "\u{1b}[1;38:5:2mOK\u{1b}[0m é\tready";
        assert_eq!(line(green, true), green);
        assert_eq!(line(green, false), "OK é\tready");
    }

    #[test]
    fn other_control_sequences_are_removed() {
        for control in [
            "\u{1b}]0;title\u{7}",
            "\u{1b}]52;c;cm0gLXJm\u{1b}\\",
            "\u{1b}c\u{1b}[2J\u{1b}[1;1H",
            "\u{1b}[6n",
            "\u{1b}[>4;2m",
            "\u{1b}[?1049h",
            "\u{1b}P$q\"p\u{1b}\\",
            "\u{9b}",
            "\r\u{8}\u{7}\u{7f}",
        ] {
            assert_eq!(line(&format!("a{control}b"), true), "ab", "{control:?}");
        }
    }

    #[test]
    fn bidirectional_controls_are_escaped() {
        assert_eq!(line("a\u{202e}b\u{2066}", true), "a\\u202eb\\u2066");
    }

    #[test]
    fn screen_resets_state_at_each_line_end() {
        let mut out = Vec::new();
        let mut screen = Screen::new(&mut out);
        for piece in [&b"\x1b[3"[..], b"1mred\nplain \xc3", b"\xa9\x1b]0;\n", b"open"] {
            screen.write_all(piece).unwrap();
        }
        screen.flush().unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), "\u{1b}[31mred\u{1b}[0m\nplain é\nopen");
    }
}
