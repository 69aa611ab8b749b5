//! A filter for everything that is written to a terminal.

use std::io::{self, Write};

use blixard_api::view::sanitize;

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
        write!(self.to, "{}{end}", sanitize::line(&String::from_utf8_lossy(bytes), true))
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
