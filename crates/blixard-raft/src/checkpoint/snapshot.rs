//! The snapshot format, in which a checkpoint is sent to a peer.
//!
//! The database file itself is not sent, so that servers can use different redb versions, and a peer's bytes are never
//! interpreted as database pages. Integers are big endian:
//!
//! ```text
//! magic (8) │ version (1) │ header length (4) │ state length (8) │ SHA-256 (32) │ header │ state
//! ```
//!
//! The header is JSON with the last log ID and the membership. The digest covers all other fields.

use std::io::{self, Read as _};
use std::path::Path;

use blixard_core::hash::Hasher;

use super::{CheckpointError, VERSION};
use crate::files::Files;
use crate::json;
use crate::types::SnapshotMeta;

const MAGIC: [u8; 8] = *b"BLXCKPT\n";
const DIGEST_BYTES: usize = 32;
/// Size of the buffer for reading a snapshot file, in bytes.
const BUFFER_BYTES: usize = 64 * 1024;

/// The lengths in the fixed-size start of a snapshot file.
struct Lengths {
    header: u32,
    state: u64,
}

impl Lengths {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.push(VERSION);
        bytes.extend_from_slice(&self.header.to_be_bytes());
        bytes.extend_from_slice(&self.state.to_be_bytes());
        bytes
    }

    /// Number of bytes in a snapshot file before its JSON header.
    const PREFIX: usize = MAGIC.len() + 1 + 4 + 8 + DIGEST_BYTES;
}

/// Encodes the part of a snapshot file that precedes the replicated state.
pub(super) fn head(meta: &SnapshotMeta, state: &[u8]) -> io::Result<Vec<u8>> {
    let header = json::encode_header(meta)?;
    let header_length = u32::try_from(header.len()).map_err(io::Error::other)?;
    let lengths = Lengths { header: header_length, state: state.len() as u64 }.encode();
    let digest = Hasher::default().chain(lengths.as_slice()).chain(&header).chain(state).finish().0;
    Ok([lengths.as_slice(), &digest, &header].concat())
}

/// Reads and verifies a snapshot.
pub(super) fn read(files: &dyn Files, path: &Path) -> Result<(SnapshotMeta, Vec<u8>), CheckpointError> {
    let mut state = Vec::new();
    let meta = scan(files, path, |chunk| state.extend_from_slice(chunk))?;
    Ok((meta, state))
}

/// Verifies a snapshot without keeping the state in memory.
pub(super) fn check(files: &dyn Files, path: &Path) -> Result<SnapshotMeta, CheckpointError> {
    scan(files, path, |_| {})
}

/// Reads a snapshot and passes the replicated state in it to `sink` in chunks. The chunks are valid only
/// if this succeeds.
fn scan(
    files: &dyn Files,
    path: &Path,
    mut sink: impl FnMut(&[u8]),
) -> Result<SnapshotMeta, CheckpointError> {
    let failed = |source| CheckpointError::Read { path: path.to_owned(), source };
    let mut file = files.open(path).map_err(failed)?;
    let found = files.size(path).map_err(failed)?;
    let mut start = Vec::with_capacity(Lengths::PREFIX);
    file.by_ref().take(Lengths::PREFIX as u64).read_to_end(&mut start).map_err(failed)?;
    let lengths = check_prefix(path, &start, found)?;
    // This allocation is bounded by the file's size, which was just checked.
    let mut header = vec![0; lengths.header as usize];
    file.read_exact(&mut header).map_err(failed)?;
    let (sealed, stated) = start.split_at(Lengths::PREFIX - DIGEST_BYTES);
    let mut digest = Hasher::default().chain(sealed).chain(&header);
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut left = lengths.state;
    while left > 0 {
        let length = buffer.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        let chunk = buffer.get_mut(..length).unwrap_or_default();
        file.read_exact(chunk).map_err(failed)?;
        digest.update(chunk);
        sink(chunk);
        left -= length as u64;
    }
    if digest.finish().0 != stated {
        return Err(CheckpointError::Checksum { path: path.to_owned() });
    }
    json::decode_header(&header).map_err(|source| CheckpointError::Header { path: path.to_owned(), source })
}

/// Checks the magic number, the version, and the stated lengths against the file's size.
fn check_prefix(path: &Path, start: &[u8], found: u64) -> Result<Lengths, CheckpointError> {
    let path = path.to_owned();
    let Some((lengths, version)) = prefix(start) else {
        let expected = Lengths::PREFIX as u64;
        let has_magic = MAGIC.iter().zip(start).all(|(magic, byte)| magic == byte);
        return Err(if has_magic {
            CheckpointError::Torn { path, expected, found }
        } else {
            CheckpointError::Foreign { path }
        });
    };
    if version != VERSION {
        return Err(CheckpointError::Version { path, found: version });
    }
    let expected =
        (Lengths::PREFIX as u64).saturating_add(lengths.header.into()).saturating_add(lengths.state);
    if found == expected { Ok(lengths) } else { Err(CheckpointError::Torn { path, expected, found }) }
}

fn prefix(bytes: &[u8]) -> Option<(Lengths, u8)> {
    let (magic, rest) = bytes.get(..Lengths::PREFIX)?.split_first_chunk::<8>()?;
    let (&[version], rest) = rest.split_first_chunk::<1>()?;
    let (header, rest) = rest.split_first_chunk::<4>()?;
    let (state, _) = rest.split_first_chunk::<8>()?;
    let lengths = Lengths { header: u32::from_be_bytes(*header), state: u64::from_be_bytes(*state) };
    (*magic == MAGIC).then_some((lengths, version))
}
