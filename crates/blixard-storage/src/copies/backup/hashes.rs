//! The hashes of a disk's blocks, and the checksum that covers them. docs/design/backups.md defines both.
//!
//! The checksum covers the digests of the sections, and each digest its section's hashes. So damage to a stored list is
//! found without reading all of it.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use blixard_core::hash::sha256;
use blixard_model::Sha256Hash;

use super::qcow2::{BLOCK, ENTRIES, SECTION, SECTION_BYTES, length_before};
use crate::copies::file::reopen_direct;
use crate::copies::sparse::DataRanges;

pub(super) type Hash = [u8; 16];
/// The hash of zeros, so that a hole in a disk is a hole in its list.
pub(super) const ZERO: Hash = [0; 16];
const LIST_BYTES: u64 = size_of::<[Hash; ENTRIES]>() as u64;

pub(super) fn hash(bytes: &[u8]) -> Hash {
    static ZEROS: [u8; BLOCK] = [0; BLOCK];
    if bytes.chunks(BLOCK).all(|block| ZEROS.starts_with(block)) {
        ZERO
    } else {
        sha256(bytes).0.first_chunk().copied().unwrap_or_default()
    }
}

pub(super) fn checksum(digests: &[Hash]) -> Sha256Hash {
    sha256(digests.as_flattened())
}

pub(super) fn read_list(file: &File, section: u64) -> io::Result<Vec<Hash>> {
    let mut list = vec![ZERO; ENTRIES];
    file.read_exact_at(list.as_flattened_mut(), section * LIST_BYTES).map(|()| list)
}

pub(super) fn write_list(file: &File, section: u64, list: &[Hash]) -> io::Result<()> {
    file.write_all_at(list.as_flattened(), section * LIST_BYTES)
}

/// Reads the sections of a raw image in ascending order, past the page cache.
pub(super) struct Scan<'a> {
    file: &'a File,
    direct: Option<File>,
    size: u64,
    ranges: DataRanges,
    /// No data precedes this offset.
    next: u64,
    memory: Vec<u8>,
}

impl<'a> Scan<'a> {
    pub(super) fn new(file: &'a File) -> io::Result<Self> {
        let (size, direct) = (file.metadata()?.len(), reopen_direct(file));
        let memory = vec![0; SECTION + BLOCK];
        Ok(Self { file, direct, size, ranges: DataRanges::default(), next: 0, memory })
    }

    /// `None` for a hole. The last section is filled up with zeros.
    pub(super) fn read(&mut self, section: u64) -> io::Result<Option<&[u8]>> {
        let offset = section * SECTION_BYTES;
        if self.next <= offset {
            let data = self.ranges.next(self.file, offset, self.size, SECTION_BYTES)?;
            self.next = data.map_or(u64::MAX, |data| data.start);
        }
        if self.next >= offset + SECTION_BYTES {
            return Ok(None);
        }
        let aligned = self.memory.as_ptr().addr().wrapping_neg() % BLOCK;
        let bytes = self.memory.get_mut(aligned..aligned + SECTION).unwrap_or_default();
        let (data, rest) = bytes.split_at_mut(length_before(self.size, offset, SECTION));
        rest.fill(0);
        let direct = if rest.is_empty() { self.direct.as_ref() } else { None };
        direct.unwrap_or(self.file).read_exact_at(data, offset)?;
        Ok(Some(bytes))
    }

    pub(super) fn digest(&mut self, section: u64) -> io::Result<Hash> {
        let list: Vec<Hash> = self.read(section)?.unwrap_or_default().chunks(BLOCK).map(hash).collect();
        Ok(hash(list.as_flattened()))
    }
}
