//! Finds the data in a sparse image with few seeks.
//!
//! On ZFS, a seek in a file with unsynced writes blocks that file until the pool has synced.

use std::fs::File;
use std::io;
use std::ops::Range;

use parking_lot::Mutex;
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

const CHUNK_BYTES: u64 = 1 << 20;

/// The latest range of one file that counts as data. Holes are never remembered, because a guest may fill them.
#[derive(Debug, Default)]
pub(super) struct DataRanges(Mutex<Range<u64>>);

impl DataRanges {
    /// The first range from `offset` that may have data. It begins at a whole mebibyte, and has at most `max` bytes.
    pub(super) fn next(
        &self,
        file: &File,
        offset: u64,
        size: u64,
        max: u64,
    ) -> io::Result<Option<Range<u64>>> {
        let mut known = self.0.lock();
        if !known.contains(&offset) {
            let data = match seek(file, SeekFrom::Data(offset)) {
                Err(Errno::NXIO) => return Ok(None),
                found => found?,
            };
            *known = extended(&known, data..seek(file, SeekFrom::Hole(data))?, max);
        }
        let start = known.start.max(offset);
        Ok(Some(start..size.min(start + max)).filter(|range| !range.is_empty()))
    }
}

/// Data with many small holes probably goes on, so a sixteenth of its length is assumed to follow.
fn extended(known: &Range<u64>, found: Range<u64>, gap_max: u64) -> Range<u64> {
    let start = found.start / CHUNK_BYTES * CHUNK_BYTES;
    let continues = !known.is_empty() && (known.end..known.end + gap_max).contains(&start);
    let first = if continues { known.start } else { start };
    first..found.end.max(start + (start - first) / 16 + 1).next_multiple_of(CHUNK_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_image_with_small_holes_needs_few_seeks() {
        let (mut known, mut seeks) = (0..0, 0);
        while known.end < 500 << 30 {
            known = extended(&known, known.end..known.end + 4096, CHUNK_BYTES);
            seeks += 1;
        }
        assert!(seeks < 200, "{seeks}");
        assert_eq!(extended(&known, 900 << 30..901 << 30, CHUNK_BYTES), 900 << 30..901 << 30);
    }
}
