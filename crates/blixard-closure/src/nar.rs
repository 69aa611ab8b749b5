//! Encodes and decodes NARs (Nix archives), the serialized form of store paths.
//!
//! Packs a path into bounded chunks, parses a stream into pieces, and unpacks pieces into a tree while hashing it.
//!
//! The `nix-archive` crate implements the format. Its encoder stays borrowed for the length of a file, so it cannot
//! hash trees whose pieces arrive interleaved. `hasher` does that instead, and is tested against the crate.

pub(crate) mod hasher;
pub(crate) mod parse;
pub(crate) mod unpack;

use std::io::{self, Write};
use std::path::Path;

use bytes::{Bytes, BytesMut};
use nix_archive::nar::{CaseHack, Error, encode_path};

/// Size of a transfer chunk, in bytes.
pub(crate) const CHUNK: usize = 256 << 10;

/// Maximum tree depth that Nix accepts.
pub(crate) const DEPTH_MAX: usize = 64;

/// Packs a path as a NAR and passes each chunk to `send`, with `true` for the last one.
pub(crate) fn pack(path: &Path, send: impl FnMut(Bytes, bool) -> io::Result<()>) -> io::Result<()> {
    let mut chunks = Chunks { buffer: BytesMut::with_capacity(CHUNK), send };
    encode_path(&mut chunks, path, CaseHack::Disabled).map_err(|error| match error {
        Error::Io(cause) => cause,
        other => io::Error::other(other),
    })?;
    let rest = chunks.buffer.split().freeze();
    (chunks.send)(rest, true)
}

/// Appends a string as NARs and nix-daemon encode it: its length, then its bytes, padded to a multiple of eight.
pub(crate) fn put_string(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend((bytes.len() as u64).to_le_bytes());
    out.extend(bytes);
    out.resize(out.len().next_multiple_of(8), 0);
}

struct Chunks<F> {
    buffer: BytesMut,
    send: F,
}

impl<F: FnMut(Bytes, bool) -> io::Result<()>> Write for Chunks<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = CHUNK - self.buffer.len();
        let (now, _) = bytes.split_at(bytes.len().min(room));
        self.buffer.extend_from_slice(now);
        if self.buffer.len() == CHUNK {
            let full = std::mem::replace(&mut self.buffer, BytesMut::with_capacity(CHUNK));
            (self.send)(full.freeze(), false)?;
        }
        Ok(now.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
