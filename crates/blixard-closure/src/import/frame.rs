//! The frame format from the daemon to the importer: kind, stream ID, length and payload. Numbers are little-endian.
//!
//! This module does not check that frames arrive in a valid order.

use std::io::{self, Read};

use super::{Extent, ImporterOrder};
use crate::nar::parse::Piece;

/// Maximum size of one message to the importer. It fits the metadata of a store path that refers to 60,000 others.
const FRAME_MAX: usize = 4 << 20;
const HEADER: usize = 6;

/// Encodes a command for the importer process as a frame, and appends it to `out`.
pub(crate) fn put(out: &mut Vec<u8>, stream_id: u8, order: ImporterOrder<'_>) {
    match order {
        ImporterOrder::Closure(text) => frame(out, b'c', stream_id, &[text]),
        ImporterOrder::Record(text) => frame(out, b'r', stream_id, &[text]),
        ImporterOrder::Check => frame(out, b'q', stream_id, &[]),
        ImporterOrder::Begin(path) => frame(out, b'b', stream_id, &[&path.to_le_bytes()]),
        ImporterOrder::Piece(Piece::Directory { name }) => frame(out, b'd', stream_id, &[name]),
        ImporterOrder::Piece(Piece::Up) => frame(out, b'u', stream_id, &[]),
        ImporterOrder::Piece(Piece::File { name, executable, size }) => {
            frame(out, b'f', stream_id, &[&[u8::from(executable)], &size.to_le_bytes(), name]);
        }
        ImporterOrder::Piece(Piece::Data(bytes)) => frame(out, b'D', stream_id, &[bytes]),
        ImporterOrder::Piece(Piece::Symlink { name, target }) => {
            let length = u32::try_from(name.len()).unwrap_or(u32::MAX);
            frame(out, b'l', stream_id, &[&length.to_le_bytes(), name, target]);
        }
        ImporterOrder::Copy(Extent { basename, offset, length }) => {
            frame(out, b'C', stream_id, &[&offset.to_le_bytes(), &length.to_le_bytes(), basename]);
        }
        ImporterOrder::End => frame(out, b'e', stream_id, &[]),
        ImporterOrder::Abort => frame(out, b'a', stream_id, &[]),
        ImporterOrder::Register => frame(out, b'R', stream_id, &[]),
    }
}

fn frame(out: &mut Vec<u8>, kind: u8, stream_id: u8, parts: &[&[u8]]) {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    out.extend_from_slice(&[kind, stream_id]);
    out.extend_from_slice(&u32::try_from(length).unwrap_or(u32::MAX).to_le_bytes());
    for part in parts {
        out.extend_from_slice(part);
    }
}

/// Reads a frame into the buffer, and returns its stream ID and command, or `None` at the end of the input.
pub(crate) fn read<'a>(
    from: &mut impl Read,
    buffer: &'a mut Vec<u8>,
) -> io::Result<Option<(u8, ImporterOrder<'a>)>> {
    let mut header = [0; HEADER];
    let first = from.read(&mut header)?;
    if first == 0 {
        return Ok(None);
    }
    from.read_exact(header.get_mut(first..).unwrap_or_default())?;
    let [kind, stream_id, a, b, c, d] = header;
    let length = usize::try_from(u32::from_le_bytes([a, b, c, d])).unwrap_or(usize::MAX);
    if length > FRAME_MAX {
        return Err(invalid());
    }
    buffer.resize(length, 0);
    from.read_exact(buffer)?;
    Ok(Some((stream_id, parse(kind, buffer).ok_or_else(invalid)?)))
}

fn parse(kind: u8, payload: &[u8]) -> Option<ImporterOrder<'_>> {
    let nothing = |order| payload.is_empty().then_some(order);
    match kind {
        b'c' => Some(ImporterOrder::Closure(payload)),
        b'r' => Some(ImporterOrder::Record(payload)),
        b'q' => nothing(ImporterOrder::Check),
        b'b' => Some(ImporterOrder::Begin(u32::from_le_bytes(payload.try_into().ok()?))),
        b'd' => Some(ImporterOrder::Piece(Piece::Directory { name: payload })),
        b'u' => nothing(ImporterOrder::Piece(Piece::Up)),
        b'f' => {
            let (&[executable], rest) = payload.split_first_chunk::<1>()?;
            let (size, name) = rest.split_first_chunk::<8>()?;
            let executable = match executable {
                0 => false,
                1 => true,
                _ => return None,
            };
            Some(ImporterOrder::Piece(Piece::File { name, executable, size: u64::from_le_bytes(*size) }))
        }
        b'D' => Some(ImporterOrder::Piece(Piece::Data(payload))),
        b'l' => {
            let (length, rest) = payload.split_first_chunk::<4>()?;
            let (name, target) = rest.split_at_checked(u32::from_le_bytes(*length).try_into().ok()?)?;
            Some(ImporterOrder::Piece(Piece::Symlink { name, target }))
        }
        b'C' => {
            let (offset, rest) = payload.split_first_chunk()?;
            let (length, basename) = rest.split_first_chunk()?;
            Some(ImporterOrder::Copy(Extent {
                basename,
                offset: u64::from_le_bytes(*offset),
                length: u64::from_le_bytes(*length),
            }))
        }
        b'e' => nothing(ImporterOrder::End),
        b'a' => nothing(ImporterOrder::Abort),
        b'R' => nothing(ImporterOrder::Register),
        _ => None,
    }
}

fn invalid() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "invalid import frame")
}
