//! Splits a byte stream into lines of bounded length.

/// Maximum length in bytes of a line of Nix's output. Longer lines are truncated. A NixOS module error with its full
/// trace has several hundred kilobytes.
pub(crate) const LINE_MAX: usize = 1024 * 1024;

/// A line of a Nix command's output, without its terminator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Line<'a> {
    Whole(&'a [u8]),
    /// The first [`LINE_MAX`] bytes of an overlong output line.
    Cut(&'a [u8]),
}

/// Splits a byte stream into lines, buffering the current incomplete line.
#[derive(Debug, Default)]
pub(crate) struct LineSplitter {
    kept: Vec<u8>,
    cut: bool,
}

impl LineSplitter {
    /// Appends bytes and emits the lines that they complete.
    pub(crate) fn push(&mut self, bytes: &[u8], on_line: &mut impl FnMut(Line<'_>)) {
        let mut parts = bytes.split(|byte| *byte == b'\n').peekable();
        while let Some(part) = parts.next() {
            self.keep(part);
            if parts.peek().is_some() {
                self.end_line(on_line);
            }
        }
    }

    /// Emits a final unterminated line.
    pub(crate) fn finish(&mut self, on_line: &mut impl FnMut(Line<'_>)) {
        if !self.kept.is_empty() {
            self.end_line(on_line);
        }
    }

    fn keep(&mut self, part: &[u8]) {
        let room = LINE_MAX - self.kept.len();
        let fits = part.get(..room.min(part.len())).unwrap_or_default();
        self.kept.extend_from_slice(fits);
        self.cut |= fits.len() < part.len();
    }

    fn end_line(&mut self, on_line: &mut impl FnMut(Line<'_>)) {
        if self.cut {
            on_line(Line::Cut(&self.kept));
        } else {
            on_line(Line::Whole(&self.kept));
        }
        self.kept.clear();
        self.cut = false;
    }
}
