//! Splits a byte stream into lines of bounded length.

/// Maximum length in bytes of a line of Nix's output. Longer lines are truncated. A NixOS module error with its full
/// trace has several hundred kilobytes.
pub(crate) const LINE_MAX: usize = 1024 * 1024;

/// Splits a byte stream into lines, buffering the current incomplete line.
#[derive(Debug, Default)]
pub(crate) struct LineSplitter {
    kept: Vec<u8>,
}

impl LineSplitter {
    /// Appends bytes and emits the lines that they complete, without their terminators.
    pub(crate) fn push(&mut self, bytes: &[u8], on_line: &mut impl FnMut(&[u8])) {
        let mut parts = bytes.split(|byte| *byte == b'\n').peekable();
        while let Some(part) = parts.next() {
            self.keep(part);
            if parts.peek().is_some() {
                self.end_line(on_line);
            }
        }
    }

    /// Emits a final unterminated line.
    pub(crate) fn finish(&mut self, on_line: &mut impl FnMut(&[u8])) {
        if !self.kept.is_empty() {
            self.end_line(on_line);
        }
    }

    fn keep(&mut self, part: &[u8]) {
        let room = LINE_MAX - self.kept.len();
        self.kept.extend_from_slice(part.get(..room).unwrap_or(part));
    }

    fn end_line(&mut self, on_line: &mut impl FnMut(&[u8])) {
        on_line(&self.kept);
        self.kept.clear();
    }
}
