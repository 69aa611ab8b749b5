//! Writes an image to a pipe, which has no holes and cannot take bytes back.
//!
//! An export that begins again skips the bytes that the pipe already has, and continues only if they are still the same.

use std::hash::Hasher as _;
use std::io::Write;

use twox_hash::XxHash3_64;

use crate::error::{Failure, Result};

static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

#[derive(Default)]
pub(super) struct Pipe {
    /// How much of the image this attempt has received, and its hash.
    position: u64,
    hasher: Box<XxHash3_64>,
    /// The same for the bytes that an earlier attempt has written, until this one has passed them.
    written: Option<(u64, u64)>,
}

fn changed() -> Failure {
    Failure::unfinished(
        "the volume has changed since the export was interrupted, so the output is incomplete",
    )
    .hint("export it again; an export to a file, or of a snapshot, survives a restart of the daemon")
}

impl Pipe {
    pub(super) fn rewind(&mut self) {
        if self.written.is_none() && self.position > 0 {
            self.written = Some((self.position, self.hasher.finish()));
        }
        *self = Self { written: self.written, ..Self::default() };
    }

    /// Writes an extent, after the hole before it.
    pub(super) fn write_at(&mut self, out: &mut impl Write, offset: u64, data: &[u8]) -> Result {
        while self.position < offset {
            self.append(out, split(&ZEROS, offset - self.position).0)?;
        }
        self.append(out, data)
    }

    pub(super) fn finish(&mut self, out: &mut impl Write, size_bytes: u64) -> Result {
        self.write_at(out, size_bytes, &[])?;
        if self.written.is_some() { Err(changed()) } else { Ok(()) }
    }

    fn append(&mut self, out: &mut impl Write, bytes: &[u8]) -> Result {
        let (repeated, new) = split(bytes, self.written.map_or(0, |(length, _)| length - self.position));
        self.advance(repeated);
        let passed = self.written.take_if(|(length, _)| *length == self.position);
        if passed.is_some_and(|(_, hash)| hash != self.hasher.finish()) {
            return Err(changed());
        }
        self.advance(new);
        Ok(out.write_all(new)?)
    }

    fn advance(&mut self, bytes: &[u8]) {
        self.hasher.write(bytes);
        self.position += bytes.len() as u64;
    }
}

/// The first `length` bytes, or all of them, and the rest.
fn split(bytes: &[u8], length: u64) -> (&[u8], &[u8]) {
    usize::try_from(length).ok().and_then(|length| bytes.split_at_checked(length)).unwrap_or((bytes, &[]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resumed(again: &[u8]) -> Result<Vec<u8>> {
        let mut pipe = Pipe::default();
        let mut out = Vec::new();
        pipe.write_at(&mut out, 1, b"ab")?;
        pipe.rewind();
        pipe.write_at(&mut out, 1, b"a")?;
        pipe.rewind();
        pipe.write_at(&mut out, 0, again)?;
        pipe.finish(&mut out, again.len() as u64 + 1).map(|()| out)
    }

    #[test]
    fn repeated_export_continues_only_the_same_image() {
        assert_eq!(resumed(b"\0abc").unwrap(), b"\0abc\0");
        for other in [&b"\0axc"[..], b"\0"] {
            assert!(resumed(other).unwrap_err().message().contains("has changed"));
        }
    }
}
