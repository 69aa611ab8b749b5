//! The write-ahead ring. Each frame becomes durable with one write and one sync, on preallocated blocks.
//!
//! A disk writes a sector atomically, and every sector of the ring always has a valid checksum. A sector from an
//! earlier lap therefore marks a torn frame, and a bad checksum means corruption. The sector layout, with big-endian
//! integers:
//!
//! ```text
//! CRC-32 of sector number and the rest (4) │ lap (8) │ frame's first sector (4) │ frame length (4) │ data
//! ```

use std::io;
use std::ops::Range;

use bytes::{Buf as _, BufMut as _};

use crate::database::DatabaseError;
use crate::disk::DiskFile;

pub(super) const SECTOR: usize = 512;
const CHECK: usize = 4;
const CONTENT: usize = SECTOR - CHECK - 16;

/// The header that all sectors of a write-ahead log frame share. Laps (passes through the ring buffer) count from 1,
/// and the default value marks a blank sector.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Head {
    lap: u64,
    first: u32,
    bytes: u32,
}

#[derive(Debug)]
pub(super) struct Wal {
    file: Box<dyn DiskFile>,
    sectors: u32,
    lap: u64,
    next: u32,
}

impl Wal {
    /// Opens the write-ahead ring and returns the frames that were written in the pass `lap`. A partly written last
    /// frame was never acknowledged, and is erased.
    pub(super) fn open(
        file: Box<dyn DiskFile>,
        sectors: u32,
        lap: u64,
    ) -> Result<(Self, Vec<Vec<u8>>), DatabaseError> {
        let mut bytes = vec![0; sectors as usize * SECTOR];
        file.read(0, &mut bytes)?;
        let (mut frames, mut frame, mut next) = (Vec::new(), Vec::new(), 0);
        let (mut ended, mut written, mut last) = (false, 0, 0);
        for (number, sector) in (0..).zip(bytes.chunks(SECTOR)) {
            let damaged =
                |what| DatabaseError::Damaged(format!("sector {number} of its write-ahead ring {what}"));
            match decode(number, sector) {
                None if !ended => return Err(damaged("does not match its checksum")),
                // This sector is past the last complete frame. Erase it, because a partly written frame could later end
                // there.
                None => written = number + 1,
                Some((head, _)) if head.lap < lap => ended = true,
                Some((head, _)) if head.lap > lap => return Err(damaged("is newer than its table")),
                Some((head, _)) if head.first != next => return Err(damaged("follows a lost write")),
                Some((head, content)) => {
                    written = number + 1;
                    frame.extend_from_slice(content);
                    if !ended && frame.len() >= head.bytes as usize {
                        frame.truncate(head.bytes as usize);
                        frames.push(std::mem::take(&mut frame));
                        (last, next) = (next, written);
                    }
                }
            }
        }
        // Rewrite the last frame. After a failed sync, the page cache may hold data that is not on disk.
        for (number, sector) in (0..next).zip(bytes.chunks(SECTOR)).skip(last as usize) {
            file.write(offset(number), sector)?;
        }
        blank(file.as_ref(), next..written)?;
        Ok((Self { file, sectors, lap, next }, frames))
    }

    /// Whether the frame fits into the write-ahead log before its ring buffer wraps around.
    pub(super) fn fits(&self, frame: &[u8]) -> bool {
        frame.len().div_ceil(CONTENT) <= (self.sectors - self.next) as usize
    }

    /// Writes a frame to the write-ahead log and syncs it. The frame must [fit](Self::fits).
    pub(super) fn append(&mut self, frame: &[u8]) -> io::Result<()> {
        let bytes = u32::try_from(frame.len()).map_err(io::Error::other)?;
        let head = Head { lap: self.lap, first: self.next, bytes };
        let mut sectors = Vec::with_capacity(frame.len().div_ceil(CONTENT) * SECTOR);
        for content in frame.chunks(CONTENT) {
            sectors.extend_from_slice(&encode(self.next, head, content));
            self.next += 1;
        }
        self.file.write(offset(head.first), &sectors)?;
        self.file.sync()
    }

    /// Starts the next lap (pass) through the write-ahead ring. All frames so far, and the new lap number, must be
    /// durable elsewhere.
    pub(super) fn begin_lap(&mut self) {
        self.lap += 1;
        self.next = 0;
    }
}

/// Erases sectors of the write-ahead log and syncs them.
pub(super) fn blank(file: &dyn DiskFile, sectors: Range<u32>) -> io::Result<()> {
    // Write the sectors one by one. Linux caches a large write in large folios, which every later sync must walk.
    for number in sectors {
        file.write(offset(number), &encode(number, Head::default(), &[]))?;
    }
    file.sync()
}

/// The byte offset of a write-ahead log sector in the file.
pub(super) fn offset(sector: u32) -> u64 {
    u64::from(sector) * SECTOR as u64
}

fn encode(number: u32, head: Head, content: &[u8]) -> [u8; SECTOR] {
    let mut sector = [0; SECTOR];
    let (mut check, rest) = sector.split_at_mut(CHECK);
    let mut out = &mut *rest;
    out.put_u64(head.lap);
    out.put_u32(head.first);
    out.put_u32(head.bytes);
    out.put_slice(content);
    check.put_u32(checksum(number, rest));
    sector
}

fn decode(number: u32, mut sector: &[u8]) -> Option<(Head, &[u8])> {
    let whole = sector.get_u32() == checksum(number, sector);
    let head = Head { lap: sector.get_u64(), first: sector.get_u32(), bytes: sector.get_u32() };
    whole.then_some((head, sector))
}

fn checksum(number: u32, bytes: &[u8]) -> u32 {
    let mut check = crc32fast::Hasher::new_with_initial(number);
    check.update(bytes);
    check.finalize()
}
